//! Log lines for changes of the catalog: registrations, deregistrations, and each new status of a check.
//!
//! The member that submits a write logs it once it is committed. Operators learn from these lines when and why an instance left the DNS.

use flotilla_keyspace::consul::{
    Catalog, Check, CheckOperation, NodeOperation, Op, PASSING, ServiceOperation, Verb,
};

use crate::probe;

/// Bytes of a check's output in a line at most.
const OUTPUT_MAX: usize = 256;

/// A line that waits for its write to be committed.
#[derive(Debug)]
pub(crate) struct Line {
    message: &'static str,
    node: String,
    /// The id.
    service: Option<String>,
    check: Option<String>,
    /// The status and the output of the check.
    result: Option<(String, String)>,
    is_warning: bool,
}

impl Line {
    fn new(message: &'static str, node: &str, service: &str) -> Self {
        Self {
            message,
            node: node.to_owned(),
            service: (!service.is_empty()).then(|| service.to_owned()),
            check: None,
            result: None,
            is_warning: false,
        }
    }

    /// The line for an operation on this catalog; none for one that operators need not know of.
    pub(crate) fn of(catalog: &Catalog, operation: &Op) -> Option<Self> {
        match operation {
            Op::Node(NodeOperation {
                verb,
                node: Some(node),
            }) => {
                let message = match (is_set(*verb)?, catalog.node(&node.name)) {
                    (true, None) => "registered a node",
                    (false, Some(_)) => "deregistered a node",
                    _ => return None,
                };
                Some(Self::new(message, &node.name, ""))
            }
            Op::Service(ServiceOperation {
                verb,
                service: Some(service),
            }) => {
                let message = match (is_set(*verb)?, catalog.service(&service.node, &service.id)) {
                    (true, None) => "registered a service",
                    (true, Some(_)) => "registered a service again",
                    (false, Some(_)) => "deregistered a service",
                    (false, None) => return None,
                };
                Some(Self::new(message, &service.node, &service.id))
            }
            Op::Check(CheckOperation {
                verb,
                check: Some(check),
            }) => Self::of_check(catalog, is_set(*verb)?, check),
            _ => None,
        }
    }

    fn of_check(catalog: &Catalog, is_set: bool, check: &Check) -> Option<Self> {
        let stored = catalog.check(&check.node, &check.id);
        let (message, row) = match (is_set, stored) {
            (true, None) => ("registered a check", check),
            (true, Some(stored)) if stored.status != check.status => {
                ("a check changed its status", check)
            }
            (false, Some(stored)) => ("deregistered a check", &**stored),
            _ => return None,
        };
        let result = || {
            (
                row.status.clone(),
                probe::text(row.output.as_bytes(), OUTPUT_MAX),
            )
        };
        Some(Self {
            check: Some(row.id.clone()),
            result: is_set.then(result),
            is_warning: is_set && stored.is_some() && row.status != PASSING,
            ..Self::new(message, &row.node, &row.service_id)
        })
    }

    pub(crate) fn log(&self, datacenter: &str) {
        let (node, message) = (printable(&self.node), self.message);
        let service = self.service.as_deref().map(printable);
        let check = self.check.as_deref().map(printable);
        let status = self.result.as_ref().map(|(status, _)| status.as_str());
        let output = self.result.as_ref().map(|(_, output)| printable(output));
        let output = output.filter(|output| !output.is_empty());
        if self.is_warning {
            tracing::warn!(
                datacenter,
                node,
                service,
                check,
                status,
                output,
                "{message}"
            );
        } else {
            tracing::info!(
                datacenter,
                node,
                service,
                check,
                status,
                output,
                "{message}"
            );
        }
    }
}

/// True for a write, false for a removal, none for a read.
fn is_set(verb: i32) -> Option<bool> {
    match Verb::try_from(verb).ok()? {
        Verb::Set | Verb::Cas => Some(true),
        Verb::Delete | Verb::DeleteCas => Some(false),
        Verb::Get => None,
    }
}

/// Clients choose these texts, and `consul monitor` writes them to a terminal as they are.
fn printable(text: &str) -> String {
    text.replace(char::is_control, " ")
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use flotilla_keyspace::consul::{CRITICAL, Row, Service};

    use super::*;
    use crate::catalog::{remove_check, remove_service, set_check, set_service};

    #[test]
    fn registrations_and_new_statuses_get_a_line_and_a_new_output_does_not() {
        let service = |id: &str| Service {
            node: "n".into(),
            id: id.into(),
            name: "web".into(),
            ..Service::default()
        };
        let check = |id: &str, status: &str, output: &str| Check {
            node: "n".into(),
            id: id.into(),
            status: status.into(),
            output: output.into(),
            ..Check::default()
        };
        let catalog = Catalog::with([
            Row::Service(Arc::new(service("old"))),
            Row::Check(Arc::new(check("old", PASSING, ""))),
        ]);
        for (operation, expected) in [
            (
                set_service(service("new")),
                Some(("registered a service", false)),
            ),
            (
                remove_service("n", "old"),
                Some(("deregistered a service", false)),
            ),
            (remove_service("n", "new"), None),
            (
                set_check(check("new", CRITICAL, "")),
                Some(("registered a check", false)),
            ),
            (
                set_check(check("old", CRITICAL, "")),
                Some(("a check changed its status", true)),
            ),
            (set_check(check("old", PASSING, "other")), None),
            (
                remove_check("n", "old"),
                Some(("deregistered a check", false)),
            ),
        ] {
            let line = Line::of(&catalog, &operation);
            assert_eq!(
                line.map(|line| (line.message, line.is_warning)),
                expected,
                "{operation:?}"
            );
        }
        assert_eq!(printable("é\n\x1b[31m"), "é  [31m");
    }
}
