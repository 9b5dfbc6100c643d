//! Validates a service definition, whether it comes from a file or from the manifest of another
//! node.

use std::collections::BTreeSet;
use std::path::Path;

use super::addresses::check_http;
use super::{DURATION_MAX, SpecError};
use crate::container::{ContainerError, check_variable};
use crate::http_probe::{HttpProbeError, HttpProbeOptions};
use crate::job::JobSpec;
use crate::service::{ReadinessProbe, ServiceSpec};
use baton_base::limits::{
    JOBS_MAX, PAGE_BYTES_MAX, PAGES_MAX, TASKS_MAX, WORKERS_MAX, WRITABLE_MAX,
};
use baton_base::path::SafePath;

impl ServiceSpec {
    /// Rejects values that a node could not use, or that would harm it. This check is separate from
    /// parsing, because a definition may come from the manifest of another node.
    pub fn check(&self) -> Result<(), SpecError> {
        let durations = [
            ("run.stop_timeout", self.run.stop_timeout),
            ("ready.interval", self.ready.interval),
            ("ready.timeout", self.ready.timeout),
            ("ready.deadline", self.ready.deadline),
            ("drain.timeout", self.drain.timeout),
            ("drain.balancer_delay", self.drain.balancer_delay),
            ("drain.return_delay", self.drain.return_delay.unwrap_or_default()),
        ];
        let task_timeouts = self.tasks.iter().map(|task| ("task.timeout", task.timeout));
        if self.tasks.len() > TASKS_MAX {
            return Err(SpecError::TooManyTasks(self.tasks.len()));
        }
        if self.workers.len() > WORKERS_MAX {
            return Err(SpecError::TooManyWorkers(self.workers.len()));
        }
        self.check_container()?;
        self.check_files()?;
        self.check_jobs()?;
        self.check_writable()?;
        self.site.check(&self.writable)?;
        self.ready.http_options.check()?;
        self.check_pages()?;
        let worker_timeouts =
            self.workers.values().map(|run| ("worker.stop_timeout", run.stop_timeout));
        if let Some((key, _)) = durations
            .into_iter()
            .chain(task_timeouts)
            .chain(worker_timeouts)
            .find(|(_, duration)| *duration > DURATION_MAX)
        {
            return Err(SpecError::DurationTooLong(key));
        }
        match &self.ready.probe {
            ReadinessProbe::Http(address) => check_http(address, self.ready.http_options.has_tls),
            _ if self.ready.http_options != HttpProbeOptions::default() => {
                Err(HttpProbeError::NotHttp.into())
            }
            ReadinessProbe::Nothing(()) if !self.is_files_only => {
                Err(SpecError::NotExactlyOneProbe)
            }
            ReadinessProbe::Tcp(_)
            | ReadinessProbe::Grpc(_)
            | ReadinessProbe::Command(_)
            | ReadinessProbe::Nothing(()) => Ok(()),
        }
    }

    fn check_pages(&self) -> Result<(), SpecError> {
        for (position, path) in self.ready.pages.iter().flatten().enumerate() {
            let wanted = if position >= PAGES_MAX {
                "among the first 16: name fewer pages"
            } else if !path.starts_with('/') || path.starts_with("//") || path.contains('\\') {
                "a path of the site, such as /login"
            } else if path.len() > PAGE_BYTES_MAX || path.contains(char::is_control) {
                "one line of at most 256 bytes"
            } else if path.contains("${") {
                "a path without variables"
            } else {
                continue;
            };
            return Err(SpecError::InvalidValue {
                key: "ready.pages",
                value: path.clone(),
                wanted,
            });
        }
        Ok(())
    }

    fn check_jobs(&self) -> Result<(), SpecError> {
        if self.jobs.len() > JOBS_MAX {
            return Err(SpecError::TooManyJobs(self.jobs.len()));
        }
        let mut names = BTreeSet::new();
        for JobSpec { summary: title, command } in &self.jobs {
            let problem = if !names.insert(&title.name) {
                "another job has this name"
            } else if title.name.as_str().contains('.') {
                // In the name of the job's systemd unit, a dot ends the name of the group.
                "a job's name has no dot: write - or _ instead"
            } else if command.first().is_none_or(String::is_empty) {
                "command: name a program, such as [\"bin/report\"]"
            } else if title.timeout > DURATION_MAX {
                return Err(SpecError::DurationTooLong("job.timeout"));
            } else {
                continue;
            };
            return Err(SpecError::Job {
                name: title.name.to_string(),
                problem: problem.to_owned(),
            });
        }
        Ok(())
    }

    fn check_writable(&self) -> Result<(), SpecError> {
        // The paths are written into systemd units, where most other characters are special.
        let is_plain =
            |character: char| character.is_ascii_alphanumeric() || "/._-+@".contains(character);
        for (position, path) in self.writable.iter().enumerate() {
            let overlaps = |other: &SafePath| {
                let (path, other): (&Path, &Path) = (path.as_ref(), other.as_ref());
                path.starts_with(other) || other.starts_with(path)
            };
            let problem = if self.container.is_some() {
                "needs no such key in a container, which can write to its own files"
            } else if position >= WRITABLE_MAX {
                "is one too many: name a directory that contains several of them"
            } else if !path.as_str().chars().all(is_plain) {
                "may only have letters, digits and / . _ - + @"
            } else if self.writable.iter().take(position).any(overlaps) {
                "overlaps with another path of the list"
            } else if self.assets.iter().any(overlaps) {
                "overlaps with a path of assets"
            } else {
                continue;
            };
            return Err(SpecError::Writable { path: path.to_string(), problem });
        }
        Ok(())
    }

    fn check_files(&self) -> Result<(), SpecError> {
        let sections = [
            ("[run]", !self.run.command.is_empty()),
            ("[[worker]]", !self.workers.is_empty() && !self.has_workers_beside_files),
            ("[container]", self.container.is_some()),
        ];
        let conflicting_section =
            sections.into_iter().find(|(_, is_given)| self.is_files_only && *is_given);
        conflicting_section
            .map_or(Ok(()), |(section, _)| Err(SpecError::SectionNeedsProcess(section)))
    }

    fn check_container(&self) -> Result<(), ContainerError> {
        let Some(container) = &self.container else { return Ok(()) };
        if !self.assets.is_empty() {
            return Err(ContainerError::Assets);
        }
        let mut variables = self.processes().flat_map(|run| &run.env);
        variables.try_for_each(|(name, value)| check_variable(name, value))?;
        container.check()
    }
}
