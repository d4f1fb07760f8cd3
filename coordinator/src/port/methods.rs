//! The rules of all methods: allowed roles and maximum response time. Methods without a rule are refused; a test
//! compares the table with the services.

use super::limits::{ANSWER, DOWNLOAD, UPLOAD};
use crate::security::Role::{self, Observer, Operator, Worker};
use std::time::Duration;

/// The rule of a method.
#[derive(Clone, Copy, Debug)]
pub(super) struct Rule {
    /// Its path in requests.
    pub(super) path: &'static str,
    pub(super) access: Access,
    /// Maximum time until the response, or the first message of a stream.
    pub(super) deadline: Option<Duration>,
}

/// Who may call a method.
#[derive(Clone, Copy, Debug)]
pub(super) enum Access {
    /// Everyone, even without a token: the health check is public.
    Anyone,
    /// Clients with one of these roles.
    Only(&'static [Role]),
}

const fn rule(path: &'static str, roles: &'static [Role], deadline: Option<Duration>) -> Rule {
    Rule { path, access: Access::Only(roles), deadline }
}

const fn open(path: &'static str) -> Rule {
    Rule { path, access: Access::Anyone, deadline: Some(ANSWER) }
}

const TABLE: &[Rule] = &[
    rule("/ballast.v1.Membership/Join", &[Worker], Some(ANSWER)),
    rule("/ballast.v1.Membership/Session", &[Worker], Some(ANSWER)),
    rule("/ballast.v1.Data/StreamShards", &[Worker], Some(ANSWER)),
    rule("/ballast.v1.Checkpoint/Upload", &[Worker], Some(UPLOAD)),
    rule("/ballast.v1.Checkpoint/Download", &[Worker], Some(DOWNLOAD)),
    // Waits while other workers have tasks, whose leases limit the time.
    rule("/ballast.v1.Evaluation/NextTask", &[Worker], None),
    rule("/ballast.v1.Evaluation/ReportTask", &[Worker], Some(ANSWER)),
    rule("/ballast.v1.Inference/Work", &[Worker], Some(ANSWER)),
    rule("/ballast.v1.Admin/Status", &[Observer, Operator], Some(ANSWER)),
    rule("/ballast.v1.Admin/Stop", &[Operator], Some(ANSWER)),
    open("/grpc.health.v1.Health/Check"),
    open("/grpc.health.v1.Health/Watch"),
];

/// The rule of a method, if it exists.
pub(super) fn rule_of(path: &str) -> Option<Rule> {
    TABLE.iter().copied().find(|rule| rule.path == path)
}

#[cfg(test)]
mod tests {
    use super::*;
    use ballast_proto::METHODS;
    use std::collections::BTreeSet;

    #[test]
    fn every_method_of_every_service_has_a_rule() {
        let methods: BTreeSet<&str> = METHODS.iter().copied().collect();
        let ruled: BTreeSet<&str> = TABLE.iter().map(|rule| rule.path).filter(|p| p.starts_with("/ballast.")).collect();
        assert_eq!(ruled, methods, "a method without a rule, or a rule without its method");
        assert_eq!(ruled.len() + 2, TABLE.len(), "a path stands twice, or a stranger among them");
    }

    #[test]
    fn only_health_is_open() {
        let open = TABLE.iter().filter(|rule| matches!(rule.access, Access::Anyone));
        assert!(open.clone().count() == 2 && open.into_iter().all(|rule| rule.path.starts_with("/grpc.health.v1.")));
    }

    #[test]
    fn only_waiting_for_a_task_has_no_deadline() {
        let patient: Vec<_> = TABLE.iter().filter(|rule| rule.deadline.is_none()).map(|rule| rule.path).collect();
        assert_eq!(patient, ["/ballast.v1.Evaluation/NextTask"]);
    }
}
