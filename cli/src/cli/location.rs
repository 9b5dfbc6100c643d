//! Decides where each command runs: on this machine, on a server, or partly on both.

use baton_api::exit::CommandError;

use super::Command;
use crate::commands::{config, env, group, key, level, release, rollout, server};
use crate::laptop::relay::RelayInput;
use crate::options::global::GlobalOptions;

/// Where a command runs if it is typed on a laptop. A command that is typed on a server always runs
/// there.
#[derive(Debug)]
pub enum CommandLocation {
    /// On this machine, even if it has saved servers.
    Local(LocalRequirement),
    /// On this machine, as a client of the first server that responds.
    Client,
    /// The command works on both machines, or chooses its server itself.
    Split(LocalRequirement),
    /// On the first server that responds.
    AnyServer(RelayInput),
    /// On the server that `--ssh` names, because the command affects the machine on which it runs.
    NamedServer(RelayInput),
}

/// What a command requires when it is not relayed to a server.
#[derive(Debug)]
pub enum LocalRequirement {
    /// A node on this machine. `--remote` cannot replace it.
    Node,
    Nothing,
}

impl CommandLocation {
    pub fn needs_node(&self) -> bool {
        !matches!(
            self,
            Self::Local(LocalRequirement::Nothing) | Self::Split(LocalRequirement::Nothing)
        )
    }
}

impl Command {
    /// Returns whether the command authenticates with `BATON_KEY` at a server of `--remote`. If a
    /// laptop has ssh logins as well, only `deploy` and `plan` prefer the key, because the logins
    /// can do more.
    pub(super) fn uses_key(&self, globals: &GlobalOptions) -> bool {
        use rollout::RolloutSubcommand::{Override, Pause, Resume};
        match self {
            _ if globals.remote.is_empty() => false,
            Self::Deploy(_) | Self::Plan(_) => true,
            _ if globals.laptop.is_some() => false,
            Self::Rollout(Pause(_) | Resume(_) | Override { .. }) => false,
            Self::Rollback(_) | Self::Rollout(_) => true,
            Self::Logs(arguments) => !arguments.has_server_option(),
            _ => false,
        }
    }

    /// Rejects a command that would treat this machine as a server. Used in builds that have no
    /// daemon.
    pub(super) fn check_without_daemon(&self, globals: &GlobalOptions) -> Result<(), CommandError> {
        const NEEDS_SERVER_MESSAGE: &str =
            "this command needs a Linux server, and this baton is only for laptops";
        let has_no_server = globals.laptop.is_none() && globals.remote.is_empty();
        let advice = match (self, self.location()) {
            (Self::Init(_), _) => return Ok(()),
            (Self::Install(_) | Self::Demo(_) | Self::DemoService(_) | Self::DemoReaper(_), _)
            | (_, CommandLocation::Local(LocalRequirement::Node)) => "Run it there",
            (_, location)
                if has_no_server
                    && (location.needs_node()
                        || matches!(self, Self::Deploy(_) | Self::Plan(_))) =>
            {
                "To name the servers for this directory: baton connect USER@SERVER. To set up new ones: baton init NAME --with USER@SERVER,…"
            }
            _ => return Ok(()),
        };
        Err(CommandError::refused(format!("{NEEDS_SERVER_MESSAGE}. {advice}")))
    }

    /// Returns where the command runs. A relayed command gets the laptop's standard input only if
    /// it reads a secret or runs a user's command. Otherwise it could consume a script that the
    /// shell is reading from standard input.
    #[deny(clippy::wildcard_enum_match_arm)] // a new command must not run as root on some server by default
    pub(super) fn location(&self) -> CommandLocation {
        use CommandLocation::{AnyServer, Client, Local, NamedServer, Split};
        let node_unless = |names_server: bool| {
            if names_server { LocalRequirement::Nothing } else { LocalRequirement::Node }
        };
        match self {
            Self::New(_)
            | Self::Install(_)
            | Self::Package(_)
            | Self::Connect(_)
            | Self::Demo(_)
            | Self::DemoService(_)
            | Self::DemoReaper(_)
            | Self::Completions { .. }
            | Self::Man { .. }
            | Self::Config(config::ConfigSubcommand::Example { .. })
            | Self::Release(release::ReleaseSubcommand::Sign(_)) => {
                Local(LocalRequirement::Nothing)
            }

            Self::Daemon(_)
            | Self::Init(_)
            | Self::Receive
            | Self::ApiStdio
            | Self::PlanProvisioning
            | Self::BuildJob { .. }
            | Self::Level(level::Arguments { command: Some(level::LevelSubcommand::Highest) }) => {
                Local(LocalRequirement::Node)
            }

            Self::Group(group::GroupSubcommand::Set(arguments))
                if arguments.needs_server_access() =>
            {
                Client
            }
            Self::Server(server::Arguments {
                command: Some(server::ServerSubcommand::Replace(arguments)),
            }) if arguments.names_machine() => Client,
            Self::Server(server::Arguments { command: Some(server::ServerSubcommand::Add(_)) })
            | Self::Group(
                group::GroupSubcommand::Create(_)
                | group::GroupSubcommand::Apply(_)
                | group::GroupSubcommand::Convert(_)
                | group::GroupSubcommand::Remove(_),
            ) => Client,
            Self::Deploy(_) | Self::Plan(_) => Split(LocalRequirement::Nothing),
            Self::Rollback(_) => Split(LocalRequirement::Node),
            Self::Logs(arguments) => Split(node_unless(arguments.has_server_option())),
            Self::Run(arguments) => Split(node_unless(arguments.names_server())),
            Self::Release(
                release::ReleaseSubcommand::Seed(_) | release::ReleaseSubcommand::Get(_),
            )
            | Self::Export(_)
            | Self::Import(_)
            | Self::Env(env::EnvSubcommand::Import { .. })
            | Self::Adopt(_)
            | Self::Upgrade(_)
            | Self::Doctor
            | Self::Web(_) => Split(LocalRequirement::Node),

            Self::Guard(arguments) if arguments.all => Split(LocalRequirement::Node),
            Self::Guard(_) => NamedServer(RelayInput::Inherit),
            Self::Join(_)
            | Self::Config(config::ConfigSubcommand::Set { value: None, .. })
            | Self::Key(key::KeySubcommand::Use) => NamedServer(RelayInput::Secret),
            Self::Leave(_)
            | Self::Server(server::Arguments {
                command: Some(server::ServerSubcommand::Prepare(_)),
            })
            | Self::Unadopt(_)
            | Self::Lb(_)
            | Self::Migrate(_)
            | Self::Config(
                config::ConfigSubcommand::Reload
                | config::ConfigSubcommand::Set { .. }
                | config::ConfigSubcommand::Unset { .. },
            )
            | Self::Follow(_) => NamedServer(RelayInput::Empty),

            Self::Env(env::EnvSubcommand::Set { .. }) | Self::Recover(_) => {
                AnyServer(RelayInput::Secret)
            }
            Self::Env(
                env::EnvSubcommand::Unset { .. }
                | env::EnvSubcommand::Undo { .. }
                | env::EnvSubcommand::List { .. },
            )
            | Self::Key(
                key::KeySubcommand::New { .. }
                | key::KeySubcommand::List
                | key::KeySubcommand::Remove { .. },
            )
            | Self::Level(level::Arguments {
                command: None | Some(level::LevelSubcommand::Show | level::LevelSubcommand::Raise),
            })
            | Self::Server(server::Arguments {
                command:
                    None
                    | Some(
                        server::ServerSubcommand::List
                        | server::ServerSubcommand::Show { .. }
                        | server::ServerSubcommand::Remove { .. }
                        | server::ServerSubcommand::Replace(_)
                        | server::ServerSubcommand::Off { .. }
                        | server::ServerSubcommand::Allow { .. }
                        | server::ServerSubcommand::Quarantine { .. },
                    ),
            })
            | Self::Release(
                release::ReleaseSubcommand::List
                | release::ReleaseSubcommand::Remove(_)
                | release::ReleaseSubcommand::Scrub(_),
            )
            | Self::Status { .. }
            | Self::Restart(_)
            | Self::Drain(_)
            | Self::Return(_)
            | Self::Top(_)
            | Self::Rollout(_)
            | Self::Group(
                group::GroupSubcommand::Set(_)
                | group::GroupSubcommand::List
                | group::GroupSubcommand::Maintenance(_)
                | group::GroupSubcommand::Freeze(_)
                | group::GroupSubcommand::Show { .. },
            )
            | Self::Token(_)
            | Self::Task(_)
            | Self::Job(_)
            | Self::Gate(_)
            | Self::Permit(_)
            | Self::Events(_)
            | Self::Notify(_)
            | Self::Audit => AnyServer(RelayInput::Empty),
        }
    }
}

#[cfg(test)]
mod tests {
    use baton_api::fix::{Fix, is_per_server};

    use super::CommandLocation;
    use clap::Parser as _;

    use crate::cli::Cli;

    #[test]
    fn every_suggested_fix_parses_as_a_baton_command() {
        let examples = [
            ("{group}", "web"),
            ("{server}", "web1"),
            ("{version}", "v1"),
            ("{port}", "8001"),
            ("{permit}", "p26.0"),
            ("{source}", "github:acme/shop#main"),
            ("new {name}", "new NAME --all-groups"),
            ("{option}", "--group=web"),
            ("{kind}", "freeze"),
            ("{host}", "dev@web1"),
            ("{directory}", "build"),
            ("{key}", "advertise"),
            ("{value}", "web1:7400"),
            ("{name}", "NAME"),
            ("{task}", "migrate"),
            ("{job}", "report"),
            ("{unit}", "shop.service"),
            ("{command}", "true"),
        ];
        for template in Fix::TEMPLATES.iter().filter_map(|template| template.strip_prefix("baton "))
        {
            let line = examples
                .iter()
                .fold(template.to_owned(), |line, (name, value)| line.replace(name, value));
            assert!(!line.contains('{'), "{template} has no example");
            for program in ["baton", "baton --mesh staging --ssh web1"] {
                let cli = Cli::try_parse_from(format!("{program} {line}").split(' '))
                    .unwrap_or_else(|error| panic!("{line}: {error}"));
                let needs_ssh = matches!(cli.command.location(), CommandLocation::NamedServer(_));
                assert_eq!(is_per_server(&line), needs_ssh, "{line}");
            }
        }
    }
}
