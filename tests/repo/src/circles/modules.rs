//! The modules of a crate, read from its source: the names that each defines, imports and uses, and the files that those lead to.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use proc_macro2::{Delimiter, Spacing, TokenStream, TokenTree};

/// The parts of a path such as `crate::a::B`. Those of a module begin below `crate`.
type Parts = Vec<String>;

/// Words in front of the name of an item.
const ITEMS: [&str; 7] = ["const", "enum", "fn", "static", "struct", "trait", "type"];
/// Beginnings of the attributes of code for tests, without spaces.
const FOR_TESTS: [&str; 4] = [
    "cfg(test)",
    "cfg(any(test,",
    "cfg(all(test,",
    "cfg(feature=\"testing\")",
];

enum Token {
    Word(String),
    /// Punctuation, with `::` and `..` as one; empty for a literal.
    Sign(String),
    Group(Delimiter, Vec<Token>),
    /// The content of `#[...]`, without spaces.
    Attribute(String),
}

impl Token {
    fn is(&self, text: &str) -> bool {
        matches!(self, Self::Word(own) | Self::Sign(own) if own == text)
    }
}

fn tokens(stream: TokenStream) -> Vec<Token> {
    let mut all: Vec<Token> = Vec::new();
    let mut joint = None;
    for tree in stream {
        let before = joint.take();
        let token = match tree {
            TokenTree::Ident(word) => Token::Word(word.to_string()),
            TokenTree::Literal(_) => Token::Sign(String::new()),
            TokenTree::Punct(sign) if before == Some(sign.as_char()) => {
                all.pop();
                Token::Sign(sign.to_string().repeat(2))
            }
            TokenTree::Punct(sign) => {
                joint = (sign.spacing() == Spacing::Joint).then_some(sign.as_char());
                Token::Sign(sign.to_string())
            }
            TokenTree::Group(group) if all.last().is_some_and(|last| last.is("#")) => {
                all.pop();
                Token::Attribute(group.stream().to_string().replace(' ', ""))
            }
            TokenTree::Group(group) => Token::Group(group.delimiter(), tokens(group.stream())),
        };
        all.push(token);
    }
    all
}

/// The paths of a `use`, each with the name that it gets; `*` for a glob.
fn used(tree: &[Token], prefix: &[String], found: &mut Vec<(String, Parts)>) {
    for branch in tree.split(|token| token.is(",")) {
        let mut path = prefix.to_vec();
        for token in branch.iter().take_while(|token| !token.is("as")) {
            match token {
                Token::Word(word) if word != "self" || path.is_empty() => path.push(word.clone()),
                _ => {}
            }
        }
        match branch {
            [] => {}
            [.., Token::Group(_, inner)] => used(inner, &path, found),
            [.., Token::Word(name)] if name != "self" => found.push((name.clone(), path)),
            [.., Token::Word(_)] => found.push((path[path.len() - 1].clone(), path)),
            _ => found.push(("*".to_owned(), path)),
        }
    }
}

/// The tokens behind the first item, statement or field.
fn behind_first(tokens: &[Token], is_module: bool) -> &[Token] {
    let is_end = |token: &Token| {
        let is_block = matches!(token, Token::Group(Delimiter::Brace, _));
        is_block || token.is(";") || (!is_module && token.is(","))
    };
    let end = tokens.iter().position(is_end);
    &tokens[end.map_or(tokens.len(), |end| end + 1)..]
}

#[derive(Default)]
struct Module {
    file: PathBuf,
    defined: BTreeSet<String>,
    /// The paths of its `use` items, public or not, by the names that they give.
    brought: BTreeMap<String, Vec<Parts>>,
    /// The paths in its code, and those of private `use` items, because a trait is used without being named.
    named: BTreeSet<Parts>,
}

/// The meaning of a path: a module, or an item in it.
type Target = (Parts, Option<String>);

/// All modules of a library or program.
#[derive(Default)]
pub(super) struct Crate(BTreeMap<Parts, Module>);

impl Crate {
    /// Reads it, from its `lib.rs` or `main.rs`.
    pub(super) fn read(root: &Path) -> Self {
        let mut all = Self::default();
        all.read_file(&[], root, root.parent().expect("a file is in a folder"));
        all
    }

    /// The files of inner modules are in `dir`.
    fn read_file(&mut self, at: &[String], file: &Path, dir: &Path) {
        let name = file.display();
        let text = fs::read_to_string(file).unwrap_or_else(|error| panic!("{name}: {error}"));
        let stream = (text.parse()).unwrap_or_else(|error| panic!("{name}: {error}"));
        self.module(at).file = file.to_owned();
        self.walk(at, &tokens(stream), Some(dir));
    }

    fn module(&mut self, at: &[String]) -> &mut Module {
        self.0.entry(at.to_vec()).or_default()
    }

    /// Notes the names in the body of a module, or without `dir` in some part of an item.
    fn walk(&mut self, at: &[String], mut rest: &[Token], dir: Option<&Path>) {
        use Token::{Attribute, Group, Sign, Word};
        let mut is_public = false;
        while !rest.is_empty() {
            let was_public = std::mem::take(&mut is_public);
            rest = match (rest, dir) {
                // A module with a path of its own stands in for another one, where a feature is off.
                ([Attribute(text), behind @ ..], _)
                    if text.starts_with("path=")
                        || FOR_TESTS.iter().any(|one| text.starts_with(one)) =>
                {
                    behind_first(behind, dir.is_some())
                }
                ([word, Group(..), behind @ ..] | [word, behind @ ..], _) if word.is("pub") => {
                    is_public = true;
                    behind
                }
                ([word, Word(_) | Group(..), ..], _) if word.is("use") => {
                    let end = rest.iter().position(|token| token.is(";"));
                    let (tree, behind) = rest.split_at(end.expect("a `use` ends"));
                    self.bring(at, &tree[1..], was_public);
                    behind
                }
                ([word, Word(name), body, behind @ ..], Some(dir)) if word.is("mod") => {
                    self.read_inner(at, name, body, &dir.join(name));
                    behind
                }
                ([Word(word), Word(name), behind @ ..], _)
                    if ITEMS.contains(&word.as_str()) && name != "fn" =>
                {
                    let defined = &mut self.module(at).defined;
                    defined.extend(dir.map(|_| name.clone()));
                    behind
                }
                ([word, Sign(_), Word(name), behind @ ..], _) if word.is("macro_rules") => {
                    self.module(at).defined.insert(name.clone());
                    behind
                }
                // A field, a method, or an item of a type.
                ([sign, Word(_), behind @ ..], _) if sign.is(".") || sign.is("::") => behind,
                ([Word(first), behind @ ..], _) => self.name(at, first, behind),
                ([Group(_, inner), behind @ ..], _) => {
                    self.walk(at, inner, None);
                    behind
                }
                _ => &rest[1..],
            };
        }
    }

    fn bring(&mut self, at: &[String], tree: &[Token], is_public: bool) {
        let (module, mut found) = (self.module(at), Vec::new());
        used(tree, &[], &mut found);
        for (name, path) in found {
            module.named.extend((!is_public).then(|| path.clone()));
            module.brought.entry(name).or_default().push(path);
        }
    }

    fn read_inner(&mut self, at: &[String], name: &str, body: &Token, dir: &Path) {
        let inner = [at, &[name.to_owned()]].concat();
        let (beside, within) = (dir.with_extension("rs"), dir.join("mod.rs"));
        match body {
            Token::Group(_, body) => {
                self.module(&inner).file = self.0[at].file.clone();
                self.walk(&inner, body, Some(dir));
            }
            _ if beside.exists() => self.read_file(&inner, &beside, dir),
            _ => self.read_file(&inner, &within, dir),
        }
    }

    /// Notes the path that begins with a word, and returns the tokens behind it.
    fn name<'a>(&mut self, at: &[String], first: &str, mut rest: &'a [Token]) -> &'a [Token] {
        let mut path = vec![first.to_owned()];
        while let [sign, Token::Word(next), behind @ ..] = rest
            && sign.is("::")
        {
            path.push(next.clone());
            rest = behind;
        }
        // Any other single word is taken for a variable.
        let is_called = matches!(rest, [Token::Group(Delimiter::Parenthesis, _), ..]);
        if path.len() > 1 || is_called || first.starts_with(char::is_uppercase) {
            self.module(at).named.insert(path);
        }
        rest
    }

    /// The meanings of a path in a module; none for one of another crate. `open` has the names that are being looked up.
    fn resolve(&self, at: &[String], path: &[String], open: &[(&[String], &str)]) -> Vec<Target> {
        let Some((first, rest)) = path.split_first() else {
            return vec![(at.to_vec(), None)];
        };
        let mut found = self.look_up(at, first, open);
        // A function may have the name of a module.
        if !rest.is_empty() && found.iter().any(|(_, item)| item.is_none()) {
            found.retain(|(_, item)| item.is_none());
        }
        let onwards = |target: Target| match target {
            (module, None) => self.resolve(&module, rest, open),
            item => vec![item],
        };
        found.into_iter().flat_map(onwards).collect()
    }

    fn look_up(&self, at: &[String], name: &str, open: &[(&[String], &str)]) -> Vec<Target> {
        match name {
            "crate" => return vec![(Vec::new(), None)],
            "self" => return vec![(at.to_vec(), None)],
            "super" => return vec![(at[..at.len() - 1].to_vec(), None)],
            _ if open.contains(&(at, name)) => return Vec::new(),
            _ => {}
        }
        let open = [open, &[(at, name)]].concat();
        let (module, mut found) = (&self.0[at], Vec::new());
        let inner = [at, &[name.to_owned()]].concat();
        if self.0.contains_key(&inner) {
            found.push((inner, None));
        }
        if module.defined.contains(name) {
            found.push((at.to_vec(), Some(name.to_owned())));
        }
        for path in module.brought.get(name).into_iter().flatten() {
            found.extend(self.resolve(at, path, &open));
        }
        if found.is_empty() && !module.brought.contains_key(name) {
            for glob in module.brought.get("*").into_iter().flatten() {
                let path = [glob, &[name.to_owned()][..]].concat();
                found.extend(self.resolve(at, &path, &open));
            }
        }
        found
    }

    /// Every import: the file that names an item, the other file that defines it, and its name.
    pub(super) fn imports(&self) -> Vec<(&Path, &Path, String)> {
        let mut all = Vec::new();
        for (at, module) in &self.0 {
            let paths = module.named.iter();
            for (there, item) in paths.flat_map(|path| self.resolve(at, path, &[])) {
                let (from, to) = (module.file.as_path(), self.0[&there].file.as_path());
                all.extend(item.filter(|_| from != to).map(|item| (from, to, item)));
            }
        }
        all
    }

    /// The first file of the outermost module that contains a file.
    pub(super) fn outermost(&self, file: &Path) -> &Path {
        let found = self.0.iter().find(|(_, module)| module.file == file);
        let (at, _) = found.expect("the file is in the crate");
        &self.0[&at[..at.len().min(1)]].file
    }

    /// The folder that a file belongs to: `a` for `a.rs` if that has modules there, else the one that it is in.
    pub(super) fn folder(&self, file: &Path) -> PathBuf {
        let own = file.with_extension("");
        match self.0.values().any(|module| module.file.starts_with(&own)) {
            true => own,
            false => file.parent().expect("a file is in a folder").to_owned(),
        }
    }
}
