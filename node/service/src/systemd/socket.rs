//! Listening socket that systemd passes to the instances of a service (systemd.socket(5)). It stays
//! open while any of them runs, so that connections wait in its queue and are never refused.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use super::unit_file::write;
use baton_host::config::UnitConfig;

pub struct SocketUnit {
    pub name: String,
    address: SocketAddr,
    /// Name of the dummy service that a connection activates.
    placeholder: String,
}

impl SocketUnit {
    /// Returns the socket on which users reach the service of `unit`.
    pub fn shared(unit: &UnitConfig, port: u16) -> Self {
        Self::new(unit.stem(), (Ipv4Addr::UNSPECIFIED, port).into())
    }

    /// Returns the socket on which only probes reach a new instance.
    pub fn trial(unit: &UnitConfig, port: u16) -> Self {
        Self::new(&format!("{}:trial", unit.stem()), (Ipv4Addr::LOCALHOST, port).into())
    }

    fn new(stem: &str, address: SocketAddr) -> Self {
        Self {
            name: format!("{stem}.socket"),
            address,
            placeholder: format!("{stem}:idle.service"),
        }
    }

    /// Returns the lines to append to a unit whose process gets the socket. Without `NonBlocking`,
    /// each start would switch the socket to blocking mode, even for the instance that is serving.
    pub fn lines(&self) -> String {
        format!(
            "\n[Unit]\nRequires={name}\n\n[Service]\nSockets={name}\nNonBlocking=yes\n",
            name = self.name
        )
    }

    /// Writes the socket's units. Returns whether systemd must reload.
    pub fn write(&self) -> io::Result<bool> {
        let Self { name, address, placeholder } = self;
        let socket = format!(
            "# Written by baton. To change settings: systemctl edit {name}\n\
             [Unit]\n\
             StopWhenUnneeded=yes\n\
             \n\
             [Socket]\n\
             ListenStream={address}\n\
             Service={placeholder}\n"
        );
        let service = format!(
            "# Written by baton. {name} must name a service to start, and must never start an instance that has retired.\n\
             [Service]\n\
             ExecStart=sleep 1\n\
             NonBlocking=yes\n\
             DynamicUser=yes\n"
        );
        Ok(write(placeholder, &service)? | write(name, &socket)?)
    }
}
