//! Divides a request's operations into those for the pipeline, those that are delegated to this
//! node, and those that the caller's scope or version forbids. Their answers are joined again in
//! order.

use crate::access::Scope;
use crate::delegate::is_delegated;
use annulet_protocol::message::{Answer, Operation, Refusal, RefusalKind};
use annulet_protocol::view::View;

/// Where each operation of a request went. Empty if all went to the pipeline.
#[derive(Debug, Default)]
pub(super) struct Routes(Vec<Route>);

#[derive(Debug)]
enum Route {
    Pipeline,
    Delegated,
    Refused(Refusal),
}

/// Leaves the pipeline's operations in `operations`, and returns the delegated ones.
pub(super) fn divide(
    view: &View,
    scope: Option<&Scope>,
    knows_groups: bool,
    operations: &mut Vec<Operation>,
) -> (Routes, Vec<Operation>) {
    let mut routes = Vec::new();
    let mut delegated = Vec::new();
    let outdated = |operation: &Operation| {
        if knows_groups {
            None
        } else {
            refusal_of_older_client(view, operation)
        }
    };
    let is_special = |operation| is_delegated(operation) || outdated(operation).is_some();
    if scope.is_some() || operations.iter().any(is_special) {
        for operation in std::mem::take(operations) {
            let forbidden = scope.and_then(|scope| scope.refusal(view, &operation));
            if let Some(refusal) = forbidden.or_else(|| outdated(&operation)) {
                routes.push(Route::Refused(refusal));
            } else if is_delegated(&operation) {
                routes.push(Route::Delegated);
                delegated.push(operation);
            } else {
                routes.push(Route::Pipeline);
                operations.push(operation);
            }
        }
    }
    (Routes(routes), delegated)
}

/// Refuses a grouped bucket, whose keys such a client would send to the wrong replicas. The client
/// does not retry this kind of refusal.
fn refusal_of_older_client(view: &View, operation: &Operation) -> Option<Refusal> {
    let bucket = view.bucket(view.groups(operation.bucket()?)?.number)?;
    let why = format!(
        "bucket `{}` has key groups, which need a client of version 0.8.0 or later",
        bucket.name
    );
    Some(Refusal::new(RefusalKind::WrongMode, why))
}

impl Routes {
    /// The refusals of the operations that went nowhere.
    pub(super) fn refusals(&self) -> impl Iterator<Item = &Refusal> {
        self.0.iter().filter_map(|route| match route {
            Route::Refused(refusal) => Some(refusal),
            Route::Pipeline | Route::Delegated => None,
        })
    }

    /// One answer for each operation of the request.
    pub(super) fn join(self, pipeline: Vec<Answer>, delegated: Vec<Answer>) -> Vec<Answer> {
        if self.0.is_empty() {
            return pipeline;
        }
        let mut pipeline = pipeline.into_iter();
        let mut delegated = delegated.into_iter();
        let answers = self.0.into_iter().map_while(|route| match route {
            Route::Pipeline => pipeline.next(),
            Route::Delegated => delegated.next(),
            Route::Refused(refusal) => Some(Answer::Refused(refusal)),
        });
        answers.collect()
    }
}
