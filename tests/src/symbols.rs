//! The functions of a program by their addresses, for tests that ask where in the code something happens.
//!
//! `nm` of the binutils reads them, which come with most C compilers.

use std::process::Command;

/// Prefixes of the crates whose functions name a place; others are on the way.
const CRATES: [&str; 4] = ["flotilla", "kv_server", "multiraft", "raft_"];
/// Every file of the log and the engine passes through here, which tells nothing about the place.
const PASSAGE: &str = "raft_log::vfs::";

/// A function of ours.
#[derive(Debug, PartialEq, Eq)]
pub struct Function {
    from: u64,
    to: u64,
    /// The last two parts of its path, such as `Writer::run`.
    pub name: String,
    /// Where it is defined, such as `raft_log::log::writer`.
    pub module: String,
}

/// All of them, by address; by default none.
#[derive(Debug, Default)]
pub struct Symbols(Vec<Function>);

impl Symbols {
    /// Reads those of a program.
    ///
    /// # Errors
    /// Why there are none.
    pub fn of(program: &str) -> Result<Self, String> {
        let output = Command::new("nm")
            .args(["--numeric-sort", "--demangle", "--defined-only", program])
            .output()
            .map_err(|error| format!("there is no `nm`: {error}"))?;
        let text = String::from_utf8_lossy(&output.stdout);
        let line = |line: &str| {
            let mut parts = line.splitn(3, ' ');
            let at = u64::from_str_radix(parts.next()?, 16).ok()?;
            Some((at, parts.nth(1)?.to_owned()))
        };
        let all: Vec<(u64, String)> = text.lines().filter_map(line).collect();
        let function = |pair: &[(u64, String)]| {
            let (name, module) = place(&pair[0].1)?;
            let (from, to) = (pair[0].0, pair[1].0);
            Some(Function {
                from,
                to,
                name,
                module,
            })
        };
        let functions: Vec<Function> = all.windows(2).filter_map(function).collect();
        if functions.is_empty() {
            return Err(format!("{program} has no symbols"));
        }
        Ok(Self(functions))
    }

    /// The function that has an address.
    #[must_use]
    pub fn at(&self, address: u64) -> Option<&Function> {
        let after = self.0.partition_point(|function| function.from <= address);
        let function = self.0.get(after.checked_sub(1)?)?;
        (address < function.to).then_some(function)
    }

    /// Where a function is, with all that the compiler made of it.
    #[must_use]
    pub fn ranges(&self, name: &str) -> Vec<(u64, u64)> {
        let named = self.0.iter().filter(|function| function.name == name);
        named.map(|function| (function.from, function.to)).collect()
    }
}

/// Name and module of a function of ours: of `<a::b::C as d::E<F>>::g::{{closure}}` these are `C::g` and `a::b`.
fn place(symbol: &str) -> Option<(String, String)> {
    let plain = plain(symbol);
    let is_ours = CRATES.iter().any(|name| plain.starts_with(name));
    if !is_ours || plain.starts_with(PASSAGE) {
        return None;
    }
    let closure = |part: &&str| !part.starts_with('{') && !is_hash(part);
    let parts: Vec<&str> = plain.split("::").filter(|part| !part.is_empty()).collect();
    let parts: Vec<&str> = parts.into_iter().take_while(closure).collect();
    let (_, path) = parts.split_last()?;
    let is_module = |part: &&&str| !part.starts_with(|c: char| c.is_uppercase());
    let module: Vec<&str> = path.iter().take_while(is_module).copied().collect();
    Some((
        parts[parts.len().saturating_sub(2)..].join("::"),
        module.join("::"),
    ))
}

fn is_hash(part: &str) -> bool {
    part.len() == 17 && part.starts_with('h') && part[1..].chars().all(|c| c.is_ascii_hexdigit())
}

/// Without type parameters, and with the type alone of `<type as trait>`.
fn plain(symbol: &str) -> String {
    let (mut out, mut depth) = (String::new(), 0_usize);
    let symbol = match symbol.strip_prefix('<') {
        Some(inner) => inner.replacen(" as ", "<", 1),
        None => symbol.to_owned(),
    };
    for (at, c) in symbol.char_indices() {
        match c {
            '<' => depth += 1,
            '>' if symbol[..at].ends_with('-') => {}
            '>' => depth = depth.saturating_sub(1),
            _ if depth == 0 => out.push(c),
            _ => {}
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn functions_are_told_by_type_and_module() {
        let found = |symbol| place(symbol).unwrap();
        let both = |name: &str, module: &str| (name.to_owned(), module.to_owned());
        assert_eq!(
            found("<flotilla_engine::lsm::LsmEngine as flotilla_engine::Engine>::close"),
            both("LsmEngine::close", "flotilla_engine::lsm")
        );
        assert_eq!(
            found("flotilla_node::text::write::{{closure}}"),
            both("text::write", "flotilla_node::text")
        );
        assert_eq!(
            found("raft_log::log::writer::Writer<F>::run::h0123456789abcdef"),
            both("Writer::run", "raft_log::log::writer")
        );
        assert_eq!(
            found("flotilla_node::keeping::<impl flotilla_node::Node>::keep_keyspaces"),
            both("keeping::keep_keyspaces", "flotilla_node::keeping")
        );
        assert_eq!(place("core::ptr::drop_in_place<flotilla_node::Node>"), None);
        assert_eq!(place("raft_log::vfs::real::RealFile::sync"), None);
    }
}
