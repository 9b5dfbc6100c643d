//! Decides where each command runs: on this machine, or on a server.

use baton_api::exit::CommandError;

use super::Command;
use crate::commands::{config, key, level, release, rollout, server};
use crate::laptop::relay::RelayInput;
use crate::options::global::GlobalOptions;

/// Where a command runs if it is typed on a laptop. A command that is typed on a server always runs
/// there.
#[derive(Debug)]
pub enum CommandLocation {
    Here(Access),
    /// On the server that `--ssh` names, because the command acts on the machine on which it runs.
    /// For `recover`, any server will do.
    OnServer(RelayInput),
}

/// What a command on this machine works with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// No mesh, even if this directory has saved servers.
    Nothing,
    /// The node on this machine, even if this directory has saved servers.
    LocalNode,
    /// The API of the first server that responds.
    Api,
    /// The servers that the command chooses. It outlasts the loss of one.
    Logins,
}

impl Command {
    /// Returns whether the command needs a daemon on this machine, if it has no other way to a mesh.
    pub(super) fn needs_node(&self) -> bool {
        match self {
            Self::Logs(arguments) => !arguments.has_server_option(),
            Self::Run(arguments) => !arguments.names_server(),
            _ => !matches!(self.location(), CommandLocation::Here(Access::Nothing)),
        }
    }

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
            | (_, CommandLocation::Here(Access::LocalNode)) => "Run it there",
            _ if has_no_server && self.needs_node() => {
                "To name the servers for this directory: baton connect USER@SERVER. To set up new ones: baton init NAME --with USER@SERVER,…"
            }
            _ => return Ok(()),
        };
        Err(CommandError::refused(format!("{NEEDS_SERVER_MESSAGE}. {advice}")))
    }

    /// Returns where the command runs. A relayed command gets the laptop's standard input only if
    /// it reads a secret or runs a user's command. Otherwise it could consume a script that the
    /// shell is reading from standard input.
    pub(super) fn location(&self) -> CommandLocation {
        use CommandLocation::{Here, OnServer};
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
            | Self::Release(release::ReleaseSubcommand::Sign(_)) => Here(Access::Nothing),

            Self::Daemon(_)
            | Self::Init(_)
            | Self::ApiStdio
            | Self::PlanProvisioning
            | Self::BuildJob { .. }
            | Self::Level(level::Arguments { command: Some(level::LevelSubcommand::Highest) }) => {
                Here(Access::LocalNode)
            }

            Self::Deploy(_)
            | Self::Plan(_)
            | Self::Release(release::ReleaseSubcommand::Seed(_))
            | Self::Logs(_)
            | Self::Run(_)
            | Self::Import(_)
            | Self::Adopt(_)
            | Self::Upgrade(_) => Here(Access::Logins),
            Self::Guard(arguments) if arguments.all => Here(Access::Logins),

            Self::Guard(_) => OnServer(RelayInput::Inherit),
            Self::Join(_)
            | Self::Config(config::ConfigSubcommand::Set { value: None, .. })
            | Self::Recover(_)
            | Self::Key(key::KeySubcommand::Use) => OnServer(RelayInput::Secret),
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
            | Self::Follow(_) => OnServer(RelayInput::Empty),

            _ => Here(Access::Api),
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
                let needs_ssh = matches!(cli.command.location(), CommandLocation::OnServer(_))
                    && !matches!(cli.command, crate::cli::Command::Recover(_));
                assert_eq!(is_per_server(&line), needs_ssh, "{line}");
            }
        }
    }
}
