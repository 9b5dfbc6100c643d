//! Place at which each command runs.

use baton_api::exit::CommandError;

use super::Command;
use crate::commands::{config, env, group, key, level, release, rollout, server};
use crate::laptop::relay::Feed;
use crate::options::shared::Shared;

/// Place of a command that is typed on a laptop. On a server, all commands run there.
#[derive(Debug)]
pub enum Place {
    /// This machine, whatever it remembers.
    Local(Needs),
    /// The command has work on both machines, or chooses its server itself.
    Divided(Needs),
    /// The first server that answers.
    AnyServer(Feed),
    /// The server of `--ssh`, because the command is about the machine on which it runs.
    NamedServer(Feed),
}

/// Need of a command that no laptop passes on.
#[derive(Debug)]
pub enum Needs {
    /// The node of this machine, for which `--remote` is no substitute.
    Node,
    Nothing,
}

impl Place {
    pub fn needs_node(&self) -> bool {
        !matches!(self, Self::Local(Needs::Nothing) | Self::Divided(Needs::Nothing))
    }
}

impl Command {
    /// Returns whether the command works with the key in `BATON_KEY`, through a server of `--remote`. Only a deployment prefers that to
    /// the logins of a laptop, which can do more.
    pub(super) fn uses_key(&self, shared: &Shared) -> bool {
        use rollout::Command::{Override, Pause, Resume};
        match self {
            _ if shared.remote.is_empty() => false,
            Self::Deploy(_) | Self::Plan(_) => true,
            _ if shared.laptop.is_some() => false,
            Self::Rollout(Pause(_) | Resume(_) | Override { .. }) => false,
            Self::Rollback(_) | Self::Rollout(_) => true,
            Self::Logs(arguments) => !arguments.names_server(),
            _ => false,
        }
    }

    /// Refuses a command that would work on this machine as on a server. For a program that has no daemon.
    pub(super) fn check_without_daemon(&self, shared: &Shared) -> Result<(), CommandError> {
        const HERE: &str = "this command needs a Linux server, and this baton is only for laptops";
        let lacks_server = shared.laptop.is_none() && shared.remote.is_empty();
        let advice = match (self, self.place()) {
            (Self::Init(_), _) => return Ok(()),
            (Self::Install(_) | Self::Demo(_) | Self::DemoService(_) | Self::DemoReaper(_), _)
            | (_, Place::Local(Needs::Node)) => "Run it there",
            (_, place)
                if lacks_server
                    && (place.needs_node() || matches!(self, Self::Deploy(_) | Self::Plan(_))) =>
            {
                "To name the servers for this directory: baton connect USER@SERVER. To set up new ones: baton init NAME --with USER@SERVER,…"
            }
            _ => return Ok(()),
        };
        Err(CommandError::refused(format!("{HERE}. {advice}")))
    }

    /// Returns the place. A command gets the laptop's standard input only if it reads a secret or runs a person's command: a script may
    /// read its own lines from there.
    #[deny(clippy::wildcard_enum_match_arm)] // a new command must not run as root on some server by default
    pub(super) fn place(&self) -> Place {
        use Place::{AnyServer, Divided, Local, NamedServer};
        let unless = |names_server: bool| if names_server { Needs::Nothing } else { Needs::Node };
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
            | Self::Config(config::Command::Example { .. })
            | Self::Release(release::Command::Sign(_))
            | Self::Sign(_) => Local(Needs::Nothing),

            Self::Daemon(_)
            | Self::Init(_)
            | Self::Receive
            | Self::SetupStep
            | Self::BuildJob { .. }
            | Self::Level(level::Arguments { command: Some(level::Command::Highest) }) => {
                Local(Needs::Node)
            }

            Self::Group(group::Command::Set(arguments)) if arguments.changes_sites() => {
                Divided(Needs::Node)
            }
            Self::Server(server::Arguments {
                command: Some(server::Command::Replace(arguments)),
            }) if arguments.names_machine() => Divided(Needs::Node),
            Self::Deploy(_) | Self::Plan(_) => Divided(Needs::Nothing),
            Self::Logs(arguments) => Divided(unless(arguments.names_server())),
            Self::Run(arguments) => Divided(unless(arguments.names_server())),
            Self::Release(release::Command::Seed(_) | release::Command::Get(_))
            | Self::Seed(_)
            | Self::Get(_)
            | Self::Export(_)
            | Self::Import(_)
            | Self::Env(env::Command::Import { .. })
            | Self::Server(server::Arguments { command: Some(server::Command::Add(_)) })
            | Self::Group(
                group::Command::Create(_)
                | group::Command::Apply(_)
                | group::Command::Convert(_)
                | group::Command::Remove(_),
            )
            | Self::Adopt(_)
            | Self::Upgrade(_)
            | Self::Doctor
            | Self::Web(_) => Divided(Needs::Node),

            Self::Guard(arguments) if arguments.all => Divided(Needs::Node),
            Self::Guard(_) => NamedServer(Feed::Own),
            Self::Join(_)
            | Self::Config(config::Command::Set { value: None, .. })
            | Self::Key(key::Command::Use) => NamedServer(Feed::Secret),
            Self::Leave(_)
            | Self::Server(server::Arguments { command: Some(server::Command::Prepare(_)) })
            | Self::Unadopt(_)
            | Self::Lb(_)
            | Self::Migrate(_)
            | Self::Config(
                config::Command::Reload
                | config::Command::Set { .. }
                | config::Command::Unset { .. },
            )
            | Self::Follow(_)
            | Self::Unfollow(_)
            | Self::Release(release::Command::Scrub(_))
            | Self::Scrub(_) => NamedServer(Feed::Nothing),

            Self::Env(env::Command::Set { .. }) | Self::Recover(_) => AnyServer(Feed::Secret),
            Self::Env(
                env::Command::Unset { .. } | env::Command::Undo { .. } | env::Command::List { .. },
            )
            | Self::Key(
                key::Command::New { .. } | key::Command::List | key::Command::Remove { .. },
            )
            | Self::Level(level::Arguments {
                command: None | Some(level::Command::Show | level::Command::Raise),
            })
            | Self::Server(server::Arguments {
                command:
                    None
                    | Some(
                        server::Command::List
                        | server::Command::Show { .. }
                        | server::Command::Remove { .. }
                        | server::Command::Replace(_)
                        | server::Command::Off { .. }
                        | server::Command::Allow { .. }
                        | server::Command::Quarantine { .. },
                    ),
            })
            | Self::Release(release::Command::List)
            | Self::Releases
            | Self::Rollback(_)
            | Self::Status { .. }
            | Self::Restart(_)
            | Self::Drain(_)
            | Self::Return(_)
            | Self::Top(_)
            | Self::Rollout(_)
            | Self::Group(
                group::Command::Set(_)
                | group::Command::List
                | group::Command::Maintenance(_)
                | group::Command::Freeze(_)
                | group::Command::Show { .. },
            )
            | Self::Token(_)
            | Self::Task(_)
            | Self::Job(_)
            | Self::Gate(_)
            | Self::Permit(_)
            | Self::Events(_)
            | Self::Notify(_)
            | Self::Audit => AnyServer(Feed::Nothing),
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use crate::cli::Cli;

    #[test]
    fn old_names_have_the_place_of_the_new_ones() {
        let place = |line: &str| {
            format!(
                "{:?}",
                Cli::try_parse_from(format!("baton {line}").split(' ')).unwrap().command.place()
            )
        };
        for (old, new) in [
            ("releases", "release list"),
            ("seed build --version v1", "release seed build --version v1"),
            ("sign build --version v1", "release sign build --version v1"),
            ("get v1 --to build", "release get v1 --to build"),
            ("scrub", "release scrub"),
            ("unfollow", "follow remove"),
            ("credential use", "key use"),
            ("nodes add web3", "server add web3"),
            ("node", "daemon"),
        ] {
            assert_eq!(place(old), place(new), "{old}");
        }
        assert_ne!(place("releases"), place("scrub"));
    }
}
