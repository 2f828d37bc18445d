//! Divides a request's operations into those for the pipeline, those that are delegated to this
//! node, and those that the caller's scope forbids. Their answers are joined again in order.

use crate::access::Scope;
use crate::delegate::is_delegated;
use annulet_protocol::message::{Answer, Operation, Refusal};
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
    operations: &mut Vec<Operation>,
) -> (Routes, Vec<Operation>) {
    let mut routes = Vec::new();
    let mut delegated = Vec::new();
    if scope.is_some() || operations.iter().any(is_delegated) {
        for operation in std::mem::take(operations) {
            if let Some(refusal) = scope.and_then(|scope| scope.refusal(view, &operation)) {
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
