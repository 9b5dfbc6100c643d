//! `baton token`: creates, lists and withdraws join tokens.

use std::time::Duration;

use baton_api::context::user_name;
use baton_api::exit::{CommandError, CommandResult, Exit};
use baton_api::fix::Fix;
use baton_api::request::AdminRequest;
use baton_api::shell::suggest;
use baton_api::view::{TokenView, format_local_time};
use baton_api::wall_clock::unix_time;
use baton_base::id::GroupName;
use baton_mesh::membership::NodeAddress;
use baton_mesh::trust::token::TOKEN_LIFETIME;
use baton_provision::admission::token::JoinTokenOptions;
use serde::Serialize;
use serde_json::json;

use crate::options::global::GlobalOptions;
use crate::options::value::parse_duration;
use crate::terminal::output::{print_done, scope_cell, short_id, show, table};

/// Make a token with which other machines join, or list or withdraw tokens.
///
/// A token is made where the mesh was founded, because it needs the mesh's key. Anyone who sees it can join, so give it to the new
/// machine by standard input:
///
///   baton token | ssh web2 sudo baton join
///
/// Example for two application servers that may join only the group web:  baton token --uses 2 --group web
#[derive(Debug, clap::Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    new: TokenOptions,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Make a token, and print it. `baton token` alone does the same.
    New(TokenOptions),
    /// List the tokens: what they allow, and how often each was used.
    List,
    /// Withdraw a token. Nobody can join with it from then on. Servers that have joined with it stay.
    ///
    /// Example:  baton token remove 3f9a2c
    Remove {
        /// First digits of the token's id, as `baton token list` shows it.
        token: String,
    },
}

/// Conditions of a new token.
#[derive(Debug, clap::Args)]
struct TokenOptions {
    /// How many machines may join with the token.
    #[arg(long, default_value_t = 1)]
    uses: u32,
    /// How long the token is valid.
    #[arg(long, default_value = format!("{}h", TOKEN_LIFETIME.as_secs() / 3600), value_parser = parse_duration)]
    ttl: Duration,
    /// Admit only witnesses: voters that run no service.
    #[arg(long)]
    witness: bool,
    /// Group whose service the machines may run; may be given more than once. They get no other releases [default: every
    /// group, unless --balancer is given].
    #[arg(long = "group", value_delimiter = ',', value_parser = crate::options::value::parse_item::<GroupName>)]
    groups: Vec<GroupName>,
    /// Group whose load balancer the machines may read; may be given more than once [default: every group, unless --group is
    /// given].
    #[arg(long = "balancer", value_delimiter = ',', value_parser = crate::options::value::parse_item::<GroupName>)]
    balancers: Vec<GroupName>,
    /// host:port at which joining machines reach a voter; may be given more than once [default: the addresses that
    /// the voters give].
    #[arg(long = "address")]
    addresses: Vec<NodeAddress>,
}

#[derive(Serialize)]
struct IssuedToken {
    token: String,
}

pub async fn run(globals: &GlobalOptions, arguments: Arguments) -> CommandResult {
    match arguments.command.unwrap_or(Command::New(arguments.new)) {
        Command::New(options) => {
            let TokenOptions { uses, ttl, witness, groups, balancers, addresses } = options;
            let token_options =
                JoinTokenOptions { uses, ttl, witness, groups, balancers, addresses };
            let token = crate::provision::root::issue_token(globals, token_options).await?;
            show(globals.output, &IssuedToken { token }, |it| it.token.clone());
        }
        Command::List => {
            let tokens = globals.client().tokens().await?;
            show(globals.output, &tokens, |tokens| tokens_table(tokens));
        }
        Command::Remove { token } => withdraw(globals, &token).await?,
    }
    Ok(Exit::Done)
}

fn tokens_table(tokens: &[TokenView]) -> String {
    let now = unix_time().as_secs();
    let row = |entry: &TokenView| {
        let state = match entry {
            view if view.is_withdrawn => "withdrawn",
            view if view.expires < now => "expired",
            view if view.admitted >= view.uses => "used up",
            _ => "valid",
        };
        vec![
            short_id(&entry.token),
            state.to_owned(),
            format!("{} of {}", entry.admitted, entry.uses),
            format_local_time(entry.expires),
            entry.role.to_string(),
            scope_cell(entry.groups.as_ref()),
            scope_cell(entry.balancers.as_ref()),
        ]
    };
    let rows: Vec<_> = tokens.iter().map(row).collect();
    table(&["TOKEN", "STATE", "USED", "EXPIRES", "ROLE", "GROUPS", "BALANCERS"], &rows)
}

async fn withdraw(globals: &GlobalOptions, id_prefix: &str) -> Result<(), CommandError> {
    let client = globals.client();
    let tokens = client.tokens().await?;
    let mut matches = tokens.iter().filter(|it| it.token.starts_with(id_prefix));
    let token = match (matches.next(), matches.next()) {
        (Some(token), None) => token,
        (None, _) => {
            return Err(CommandError::refused(format!(
                "there is no token {id_prefix}; see {}",
                suggest(Fix::list_tokens())
            )));
        }
        (Some(_), Some(_)) => {
            return Err(CommandError::refused(format!(
                "several tokens start with {id_prefix}: add digits"
            )));
        }
    };
    let request = AdminRequest { person: user_name() };
    client.withdraw_token(&token.token, &request).await?;
    let id: String = short_id(&token.token);
    let message =
        format!("token {id} is withdrawn; servers that have joined with it: {}", token.admitted);
    print_done(globals.output, json!({"withdrawn": token.token}), &message);
    Ok(())
}
