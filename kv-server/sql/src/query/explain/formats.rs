//! Writes a described plan in the four formats of `EXPLAIN`.

use flotilla_sql_types::{Result, budget};

use super::{Item, Options, Properties};

#[derive(Clone, Copy, Default, PartialEq)]
pub(crate) enum Format {
    #[default]
    Text,
    Json,
    Yaml,
    Xml,
}

pub(super) enum Property {
    Text(String),
    /// A number or a boolean.
    Plain(String),
    List(Vec<String>),
    Group(Properties),
    Groups(Vec<Properties>),
}

impl Property {
    pub(super) fn number(value: f64, decimals: usize) -> Self {
        Self::Plain(number(value, decimals))
    }
}

impl From<&str> for Property {
    fn from(text: &str) -> Self {
        Self::Text(text.to_owned())
    }
}

/// An estimate can overflow, but JSON has no infinity.
fn number(value: f64, decimals: usize) -> String {
    format!("{:.decimals$}", value.min(1e100))
}

impl Item {
    fn costs(&self) -> [String; 4] {
        let it = self.estimate;
        [
            number(it.startup, 2),
            number(it.total, 2),
            number(it.rows, 0),
            number(it.width, 0),
        ]
    }

    /// The times and rows of an average loop, and the number of loops.
    fn actuals(&self) -> [String; 4] {
        let (it, loops) = (self.actual, self.actual.loops.max(1) as f64);
        let ms = |time_us: i64| number(time_us as f64 / 1000.0 / loops, 3);
        [
            ms(it.startup_us),
            ms(it.total_us),
            number(it.rows as f64 / loops, 0),
            it.loops.to_string(),
        ]
    }

    fn headline(&self, options: Options) -> String {
        let mut line = self.title.clone();
        if options.has_costs {
            let [startup, total, rows, width] = self.costs();
            line += &format!("  (cost={startup}..{total} rows={rows} width={width})");
        }
        let [startup, total, rows, loops] = self.actuals();
        match (options.executes, self.actual.loops, options.has_timing) {
            (false, ..) => line,
            (_, 0, _) => line + " (never executed)",
            (_, _, true) => {
                format!("{line} (actual time={startup}..{total} rows={rows} loops={loops})")
            }
            (_, _, false) => format!("{line} (actual rows={rows} loops={loops})"),
        }
    }

    fn take_details(&mut self) -> Properties {
        let outputs = Some(std::mem::take(&mut self.outputs)).filter(|all| !all.is_empty());
        let outputs = outputs.map(|all| ("Output", Property::List(all)));
        outputs.into_iter().chain(self.details.drain(..)).collect()
    }

    fn into_properties(mut self, options: Options) -> Properties {
        let mut all = vec![("Node Type", self.kind.into())];
        if !self.relationship.is_empty() {
            all.push(("Parent Relationship", self.relationship.into()));
        }
        all.extend(
            self.subplan_name
                .take()
                .map(|name| ("Subplan Name", Property::Text(name))),
        );
        all.extend(
            ["Parallel Aware", "Async Capable"]
                .map(|name| (name, Property::Plain("false".to_owned()))),
        );
        all.append(&mut self.identity);
        if options.has_costs {
            let names = ["Startup Cost", "Total Cost", "Plan Rows", "Plan Width"];
            all.extend(names.into_iter().zip(self.costs().map(Property::Plain)));
        }
        if options.executes {
            let names = [
                "Actual Startup Time",
                "Actual Total Time",
                "Actual Rows",
                "Actual Loops",
            ];
            let actuals = names.into_iter().zip(self.actuals().map(Property::Plain));
            all.extend(actuals.skip(if options.has_timing { 0 } else { 2 }));
        }
        all.append(&mut self.take_details());
        if !self.children.is_empty() {
            let plans = self
                .children
                .into_iter()
                .map(|child| child.into_properties(options));
            all.push(("Plans", Property::Groups(plans.collect())));
        }
        all
    }
}

fn json_string(text: &str) -> String {
    let mut quoted = String::from('"');
    for letter in text.chars() {
        match letter {
            '"' | '\\' => quoted.extend(['\\', letter]),
            ..' ' => quoted += &format!("\\u{:04x}", u32::from(letter)),
            _ => quoted.push(letter),
        }
    }
    quoted + "\""
}

fn xml_element(tag: &str, text: &str) -> String {
    let text = text
        .replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;");
    format!("<{tag}>{text}</{tag}>")
}

struct Lines(Vec<String>);

impl Lines {
    fn add(&mut self, depth: usize, text: &str) -> Result<()> {
        // The line, the joined document, and its value.
        budget::allocate(3 * (2 * depth + text.len()))?;
        self.0.push("  ".repeat(depth) + text);
        Ok(())
    }

    fn text(&mut self, mut item: Item, mut depth: usize, options: Options) -> Result<()> {
        if let Some(name) = &item.subplan_name {
            self.add(depth, name)?;
            depth += 1;
        }
        let arrow = if depth == 0 { "" } else { "->  " };
        self.add(depth, &format!("{arrow}{}", item.headline(options)))?;
        depth += 1 + arrow.len() / 2;
        let mut details = item.take_details();
        if let [
            ..,
            (_, Property::Text(method)),
            (_, Property::Plain(used)),
            ("Sort Space Type", Property::Text(space)),
        ] = &mut details[..]
        {
            *method += &format!("  {space}: {used}kB");
            details.truncate(details.len() - 2);
        }
        for (name, property) in details {
            match property {
                Property::Text(text) | Property::Plain(text) => {
                    self.add(depth, &format!("{name}: {text}"))?
                }
                Property::List(all) => self.add(depth, &format!("{name}: {}", all.join(", ")))?,
                Property::Group(_) | Property::Groups(_) => {}
            }
        }
        item.children
            .into_iter()
            .try_for_each(|child| self.text(child, depth, options))
    }

    /// Adds a line of JSON, with a comma after the previous one where it needs one.
    fn member(&mut self, depth: usize, text: &str) -> Result<()> {
        if let Some(last) = self.0.last_mut().filter(|last| !last.ends_with(['[', '{'])) {
            last.push(',');
        }
        self.add(depth, text)
    }

    fn json(&mut self, label: &str, property: Property, depth: usize) -> Result<()> {
        let value = match property {
            Property::Text(text) => json_string(&text),
            Property::Plain(text) => text,
            Property::List(all) => format!(
                "[{}]",
                all.iter()
                    .map(|text| json_string(text))
                    .collect::<Vec<_>>()
                    .join(", ")
            ),
            Property::Group(all) => {
                self.member(depth, &format!("{label}{{"))?;
                for (name, property) in all {
                    self.json(&format!("\"{name}\": "), property, depth + 1)?;
                }
                return self.add(depth, "}");
            }
            Property::Groups(all) => {
                self.member(depth, &format!("{label}["))?;
                for group in all {
                    self.json("", Property::Group(group), depth + 1)?;
                }
                return self.add(depth, "]");
            }
        };
        self.member(depth, &format!("{label}{value}"))
    }

    /// The first line starts with `bullet`.
    fn yaml(&mut self, mut bullet: &str, all: Properties, depth: usize) -> Result<()> {
        for (name, property) in all {
            let value = match &property {
                Property::Text(text) => &json_string(text),
                Property::Plain(text) => text,
                _ => "",
            };
            self.add(
                depth,
                &format!("{}{name}: {value}", std::mem::replace(&mut bullet, "  ")),
            )?;
            match property {
                Property::List(all) => all.iter().try_for_each(|text| {
                    self.add(depth + 2, &format!("- {}", json_string(text)))
                })?,
                Property::Group(group) => self.yaml("  ", group, depth + 1)?,
                Property::Groups(all) => all
                    .into_iter()
                    .try_for_each(|group| self.yaml("- ", group, depth + 2))?,
                Property::Text(_) | Property::Plain(_) => {}
            }
        }
        Ok(())
    }

    fn xml(&mut self, name: &str, property: Property, depth: usize) -> Result<()> {
        let tag = name.replace(' ', "-");
        let children: Properties = match property {
            Property::Text(text) | Property::Plain(text) => {
                return self.add(depth, &xml_element(&tag, &text));
            }
            Property::List(all) => all
                .into_iter()
                .map(|text| ("Item", Property::Text(text)))
                .collect(),
            Property::Group(all) => all,
            Property::Groups(all) => all
                .into_iter()
                .map(|plan| ("Plan", Property::Group(plan)))
                .collect(),
        };
        self.add(depth, &format!("<{tag}>"))?;
        for (name, child) in children {
            self.xml(name, child, depth + 1)?;
        }
        self.add(depth, &format!("</{tag}>"))
    }
}

/// One row for each line of text, or one for a whole document.
pub(super) fn write(
    root: Item,
    options: Options,
    times: &[(&'static str, i64)],
) -> Result<Vec<String>> {
    let times = times
        .iter()
        .map(|(name, time_us)| (*name, number(*time_us as f64 / 1000.0, 3)));
    let document = |root: Item| {
        let mut all = vec![("Plan", Property::Group(root.into_properties(options)))];
        all.extend(
            options
                .executes
                .then(|| ("Triggers", Property::Groups(Vec::new()))),
        );
        all.extend(
            times
                .clone()
                .map(|(name, time)| (name, Property::Plain(time))),
        );
        all
    };
    let mut lines = Lines(Vec::new());
    match options.format {
        Format::Text => {
            lines.text(root, 0, options)?;
            lines
                .0
                .extend(times.map(|(name, time)| format!("{name}: {time} ms")));
            return Ok(lines.0);
        }
        Format::Json => lines.json("", Property::Groups(vec![document(root)]), 0)?,
        Format::Yaml => lines.yaml("- ", document(root), 0)?,
        Format::Xml => {
            lines.add(
                0,
                "<explain xmlns=\"http://www.postgresql.org/2009/explain\">",
            )?;
            lines.xml("Query", Property::Group(document(root)), 1)?;
            lines.add(0, "</explain>")?;
        }
    }
    Ok(vec![lines.0.join("\n")])
}
