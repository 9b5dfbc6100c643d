//! Substitutes a node's values for the `${name}` variables in a service definition.

use core::net::SocketAddr;
use std::collections::{BTreeMap, BTreeSet};

use super::SpecError;
use super::addresses::invalid_ip_port;
use crate::service::{DrainSpec, ReadinessProbe, ServiceSpec};
use crate::template::{self, TemplateError};

/// Replaces each `${name}` in the definition by the node's value for it.
///
/// # Errors
/// A variable has no value, `drain.listen` is not an address afterwards, or `ready.http` is not a
/// URI.
pub fn fill(spec: &ServiceSpec, vars: &BTreeMap<String, String>) -> Result<ServiceSpec, SpecError> {
    let filled = map_strings(spec, |text| template::fill_from(text, vars))?;
    filled.drain.address()?;
    filled.check()?;
    Ok(filled)
}

impl DrainSpec {
    /// Returns the address at which connections are counted, after variables are filled in.
    ///
    /// # Errors
    /// The text is not a socket address.
    pub fn address(&self) -> Result<Option<SocketAddr>, SpecError> {
        let parse = |text: &String| text.parse().map_err(|_| invalid_ip_port(text.clone()));
        self.listen.as_ref().map(parse).transpose()
    }
}

/// Returns the names of the variables that [`fill`] needs.
pub fn variables(spec: &ServiceSpec) -> BTreeSet<String> {
    let names = core::cell::RefCell::new(BTreeSet::new());
    let collect_name = |name: &str| {
        names.borrow_mut().insert(name.to_owned());
        Some(String::new())
    };
    // A malformed text stops the collection early; `fill` reports what is wrong with it.
    let _ = map_strings(spec, |text| template::fill(text, collect_name));
    names.into_inner()
}

pub(super) fn map_strings(
    spec: &ServiceSpec,
    map: impl Fn(&str) -> Result<String, TemplateError>,
) -> Result<ServiceSpec, TemplateError> {
    let map_all = |texts: &[String]| texts.iter().map(|text| map(text)).collect::<Result<_, _>>();
    let mut spec = spec.clone();
    for run in [&mut spec.run].into_iter().chain(spec.workers.values_mut()) {
        run.command = map_all(&run.command)?;
        for value in run.env.values_mut() {
            *value = map(value)?;
        }
    }
    spec.ready.probe = match &spec.ready.probe {
        ReadinessProbe::Http(url) => ReadinessProbe::Http(map(url)?),
        ReadinessProbe::Tcp(address) => ReadinessProbe::Tcp(map(address)?),
        ReadinessProbe::Grpc(target) => ReadinessProbe::Grpc(map(target)?),
        ReadinessProbe::Command(command) => ReadinessProbe::Command(map_all(command)?),
        ReadinessProbe::Nothing(()) => ReadinessProbe::Nothing(()),
    };
    let options = &mut spec.ready.http_options;
    for text in options.headers.values_mut().chain(&mut options.socket) {
        *text = map(text)?;
    }
    spec.drain.listen = spec.drain.listen.as_deref().map(&map).transpose()?;
    for task in &mut spec.tasks {
        task.command = map_all(&task.command)?;
    }
    for job in &mut spec.jobs {
        job.command = map_all(&job.command)?;
    }
    Ok(spec)
}
