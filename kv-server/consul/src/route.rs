//! The table of routes: which handler has a method of a path.
//!
//! A pattern is a path in which one part may be in capitals, such as `/v1/query/ID/execute`. That part stands for everything there, also
//! for slashes and for nothing. Paths are compared as they came: nothing is decoded or cleaned before.

use std::collections::BTreeMap;
use std::fmt;
use std::future::Future;
use std::pin::Pin;

use http::Method;
use raft_log::sort::ColdSort;

use crate::answer::Outcome;
use crate::request::Call;

type Answering = Pin<Box<dyn Future<Output = Outcome> + Send>>;
type Handler = Box<dyn Fn(Call) -> Answering + Send + Sync>;

/// A method of a path, and what answers it.
pub(crate) struct Route {
    pub(crate) method: Method,
    pub(crate) pattern: &'static str,
    handler: Handler,
}

/// Answers a method of a path with a handler.
pub(crate) fn route<F: Future<Output = Outcome> + Send + 'static>(
    method: Method,
    pattern: &'static str,
    handler: impl Fn(Call) -> F + Send + Sync + 'static,
) -> Route {
    Route {
        method,
        pattern,
        handler: Box::new(move |call| Box::pin(handler(call))),
    }
}

/// Answers GET, and HEAD.
pub(crate) fn get<F: Future<Output = Outcome> + Send + 'static>(
    pattern: &'static str,
    handler: impl Fn(Call) -> F + Send + Sync + 'static,
) -> Route {
    route(Method::GET, pattern, handler)
}

/// Answers PUT.
pub(crate) fn put<F: Future<Output = Outcome> + Send + 'static>(
    pattern: &'static str,
    handler: impl Fn(Call) -> F + Send + Sync + 'static,
) -> Route {
    route(Method::PUT, pattern, handler)
}

impl Route {
    /// Calls the handler.
    pub(crate) fn answer(&self, call: Call) -> Answering {
        (self.handler)(call)
    }
}

/// All routes.
pub(crate) struct Table {
    /// By their first part behind the version. In each list the longest fixed part comes first, so that the most exact pattern is found.
    areas: BTreeMap<&'static str, Vec<Path>>,
}

/// The part of a path that says what it is about.
fn area(path: &str) -> &str {
    let path = path.strip_prefix("/v1/").unwrap_or(path);
    path.split_once('/').map_or(path, |(area, _)| area)
}

/// A path with its methods.
pub(crate) struct Path {
    pattern: Pattern,
    pub(crate) routes: Vec<Route>,
}

impl fmt::Debug for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.names()).finish()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Pattern {
    before: &'static str,
    /// What follows the part in capitals; none if there is no such part.
    after: Option<&'static str>,
}

impl Pattern {
    fn of(text: &'static str) -> Self {
        let is_name = |part: &&str| {
            let mut bytes = part.bytes();
            !part.is_empty() && bytes.all(|byte| byte.is_ascii_uppercase())
        };
        let Some(name) = text.split('/').find(is_name) else {
            return Self {
                before: text,
                after: None,
            };
        };
        let (before, after) = text.split_once(name).expect("it was found there");
        Self {
            before,
            after: Some(after),
        }
    }

    /// The part of a path that stands where the capitals are.
    fn matches<'a>(&self, path: &'a str) -> Option<&'a str> {
        let rest = path.strip_prefix(self.before)?;
        match self.after {
            Some(after) => rest.strip_suffix(after),
            None => rest.is_empty().then_some(rest),
        }
    }

    /// Exact patterns first, then by the length of what is fixed.
    fn rank(&self) -> (bool, usize) {
        let fixed = self.before.len() + self.after.map_or(0, str::len);
        (self.after.is_none(), fixed)
    }
}

impl Table {
    /// # Panics
    /// If a route is there twice.
    pub(crate) fn new(routes: impl IntoIterator<Item = Route>) -> Self {
        let mut areas = BTreeMap::<_, Vec<Path>>::new();
        for route in routes {
            let pattern = Pattern::of(route.pattern);
            let paths = areas.entry(area(route.pattern)).or_default();
            let path = match paths.iter().position(|path| path.pattern == pattern) {
                Some(at) => &mut paths[at],
                None => {
                    let routes = Vec::new();
                    paths.push(Path { pattern, routes });
                    paths.last_mut().expect("one was added")
                }
            };
            let name = (&route.method, route.pattern);
            assert!(path.find(name.0).is_none(), "{name:?} has two handlers");
            path.routes.push(route);
        }
        for paths in areas.values_mut() {
            paths.cold_sort_by_key(|path| std::cmp::Reverse(path.pattern.rank()));
        }
        Self { areas }
    }

    /// The methods of a path, and the part of it that stands where the pattern has capitals.
    pub(crate) fn find<'a>(&self, path: &'a str) -> Option<(&Path, &'a str)> {
        let found = |own: &'_ Path| own.pattern.matches(path);
        let mut paths = self.areas.get(area(path))?.iter();
        paths.find_map(|own| found(own).map(|name| (own, name)))
    }

    /// All routes, to be held against the documentation.
    pub(crate) fn names(&self) -> impl Iterator<Item = (&Method, &'static str)> {
        let paths = self.areas.values().flatten();
        let routes = paths.flat_map(|path| &path.routes);
        routes.map(|route| (&route.method, route.pattern))
    }
}

impl Path {
    /// The route of a method.
    pub(crate) fn find(&self, method: &Method) -> Option<&Route> {
        self.routes.iter().find(|route| route.method == method)
    }

    /// The methods as `Allow` names them.
    pub(crate) fn allow(&self) -> String {
        let mut allow = "OPTIONS".to_owned();
        for route in &self.routes {
            allow.push(',');
            allow.push_str(route.method.as_str());
            if route.method == Method::GET {
                allow.push_str(",HEAD");
            }
        }
        allow
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pattern_takes_everything_where_its_capitals_are() {
        let query = Pattern::of("/v1/query/ID/execute");
        assert_eq!(query.matches("/v1/query/a/b%2F/execute"), Some("a/b%2F"));
        assert_eq!(query.matches("/v1/query/a"), None);
        let key = Pattern::of("/v1/kv/KEY");
        assert_eq!(key.matches("/v1/kv/"), Some(""));
        assert_eq!(key.matches("/v1/kv//a/../b/"), Some("/a/../b/"));
        assert_eq!(key.matches("/v1/kv"), None);
        let exact = Pattern::of("/v1/txn");
        assert_eq!(exact.matches("/v1/txn"), Some(""));
        assert_eq!(exact.matches("/v1/txn/"), None);
        assert!(exact.rank() > query.rank() && query.rank() > key.rank());
    }
}
