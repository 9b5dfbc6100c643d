//! Warns about user data that is left on a server when it is removed from the mesh.

use baton_api::view::ServerData;

use crate::terminal::output::printable;

/// Returns the warning, which starts with a newline. Returns `None` if the server has reported that
/// it holds no user data.
pub fn warning(server: &str, ServerData { has_answered, places }: &ServerData) -> Option<String> {
    if !has_answered && places.is_empty() {
        return Some(format!(
            "\n{server} has not said whether it holds data of users. If it had a service, check before you delete the machine"
        ));
    }
    let holds = if *has_answered { "holds" } else { "does not answer, and may hold" };
    let lines = String::from_iter(places.iter().map(|it| format!("\n  {}", printable(it))));
    (!places.is_empty()).then(|| {
        format!("\n{server} {holds} data of users that baton has copied to no other server. Save it before you delete the machine:{lines}")
    })
}
