//! Root calls: what a command does on a server that the daemon may not, or cannot, do for it.
//!
//! Each runs on the server that its [`GlobalOptions`] name. That is this process, or
//! `baton api-stdio` at the other end of an ssh login. Names and arguments are the wire format
//! between versions of baton.

use baton_api::client::gateway::RootCall;

use super::global::GlobalOptions;

/// Names of root calls, each with the function that takes its arguments as JSON.
pub type RootCalls = &'static [(&'static str, fn(GlobalOptions, Vec<u8>) -> RootCall)];

/// Defines each function so that it runs where its first argument says. `ROOT_CALLS` lists them for
/// `baton api-stdio`.
macro_rules! root_calls {
    ($(
        $(#[$doc:meta])*
        fn $name:ident($globals:ident $(, $argument:ident: $type:ty)*) -> $output:ty $body:block
    )+) => {
        $(
            $(#[$doc])*
            pub async fn $name(
                $globals: &GlobalOptions,
                $($argument: $type),*
            ) -> Result<$output, CommandError> {
                if let Some(server) = &$globals.server {
                    let (console, arguments) = ($globals.client_context().console, ($($argument,)*));
                    return server.channel().call_root(stringify!($name), arguments, &*console).await;
                }
                $body
            }
        )+

        pub const ROOT_CALLS: $crate::options::root_calls::RootCalls = &[$(
            (stringify!($name), |globals, arguments| Box::pin(async move {
                let ($($argument,)*) =
                    serde_json::from_slice(&arguments).map_err(CommandError::refused)?;
                serde_json::to_value($name(&globals, $($argument),*).await?).map_err(CommandError::error)
            })),
        )+];
    };
}

pub(crate) use root_calls;
