//! Turns the problems of a planned change into a command's warnings, or into its refusal.

pub use baton_problem::{Problem, ProblemKind};

use crate::context::ClientContext;
use crate::exit::{CommandError, Exit};
use crate::shell;

/// Returns a problem with its fixes, as the user of this process has to type them.
pub fn describe(problem: &Problem) -> String {
    problem.describe(shell::context())
}

/// Refuses a command that one of the problems stops.
///
/// # Errors
/// There is such a problem. A conflict and a freeze window come alone, because a caller may wait
/// for their end.
pub fn stop<'a>(problems: impl IntoIterator<Item = &'a Problem>) -> Result<(), CommandError> {
    let problems = Vec::from_iter(problems);
    for (kind, exit) in
        [(ProblemKind::Conflict, Exit::Conflict), (ProblemKind::Freeze, Exit::Frozen)]
    {
        if let Some(problem) = problems.iter().find(|problem| problem.kind == kind) {
            return Err(CommandError { message: describe(problem), exit });
        }
    }
    Problem::refusal(problems, shell::context()).map_or(Ok(()), |it| Err(CommandError::refused(it)))
}

/// Prints the problems that block nothing, and then acts like [`stop`].
///
/// # Errors
/// As for [`stop`].
pub fn report<'a>(
    context: &ClientContext,
    problems: impl IntoIterator<Item = &'a Problem>,
) -> Result<(), CommandError> {
    let (blockers, warnings): (Vec<_>, Vec<_>) = problems.into_iter().partition(|it| it.blocks);
    for warning in warnings {
        context.console.warn(&format!("warning: {}", describe(warning)));
    }
    stop(blockers)
}
