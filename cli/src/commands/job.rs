//! `baton job`: shows the scheduled jobs of the releases in service.

use baton_api::exit::{CommandError, CommandResult, Exit};
use baton_api::fix::Fix;
use baton_api::shell::suggest;
use baton_api::view::{JobView, RunView};
use baton_base::id::{GroupName, JobName};

use crate::options::global::GlobalOptions;
use crate::options::group::GroupOption;
use crate::terminal::output::{or_dash, printable, show, table};

/// Subcommands of `baton job`.
#[derive(Debug, clap::Subcommand)]
pub enum JobSubcommand {
    /// List the jobs, each with its last run and its next one.
    ///
    ///   baton job list
    List {
        /// Only the jobs of this group.
        #[arg(short, long)]
        group: Option<GroupName>,
    },
    /// Show the last runs of a job, and why any have failed.
    ///
    ///   baton job show report -g web
    Show {
        /// Name of the job, as in `baton.toml`.
        job: JobName,
        #[command(flatten)]
        group: GroupOption,
    },
}

pub async fn run(globals: &GlobalOptions, command: JobSubcommand) -> CommandResult {
    let client = globals.client();
    let mut jobs = client.jobs().await?;
    match command {
        JobSubcommand::List { group } => {
            let groups = client.groups().await?;
            let is_selected = |name: &str| group.as_ref().is_none_or(|it| it.as_str() == name);
            if let Some(group) =
                group.as_ref().filter(|_| !groups.iter().any(|it| is_selected(&it.name)))
            {
                return Err(CommandError::refused(format!(
                    "there is no group {group}; to list them: {}",
                    suggest(Fix::list_groups())
                )));
            }
            jobs.retain(|job| is_selected(&job.group));
            let groups_without_jobs = groups.iter().filter(|view| !view.policy.jobs);
            let jobs_off_hints =
                groups_without_jobs.filter(|it| is_selected(&it.name)).map(|view| {
                    format!(
                        "\n{0}: jobs are off. To turn them on: {fix}",
                        view.name,
                        fix = suggest(Fix::set_group(&view.name).option("--jobs", "on"))
                    )
                });
            show(globals.output, &jobs, |jobs| {
                jobs_table(jobs) + &jobs_off_hints.collect::<String>()
            });
        }
        JobSubcommand::Show { job, group } => {
            let group = group.resolve_deployed(&client).await?;
            let is_match =
                |view: &&JobView| view.group == group.as_str() && view.name == job.as_str();
            let unknown_job_error = || {
                CommandError::refused(format!(
                    "{group} has no job {job}; to list them: {}",
                    suggest(Fix::list_jobs())
                ))
            };
            show(
                globals.output,
                jobs.iter().find(is_match).ok_or_else(unknown_job_error)?,
                format_job,
            );
        }
    }
    Ok(Exit::Done)
}

fn jobs_table(jobs: &[JobView]) -> String {
    if jobs.is_empty() {
        return "no jobs are scheduled. They come from [[job]] in the baton.toml of the release in service".to_owned();
    }
    let row = |job: &JobView| {
        let last_run = job.runs.first();
        vec![
            job.group.clone(),
            job.name.clone(),
            job.schedule.clone(),
            or_dash(job.next.as_ref().map(|next| &next.local)),
            or_dash(last_run.map(|run| &run.due.local)),
            or_dash(last_run.map(|run| &run.state)),
            or_dash(last_run.and_then(|run| run.server.as_ref())),
        ]
    };
    let rows: Vec<_> = jobs.iter().map(row).collect();
    table(&["GROUP", "JOB", "SCHEDULE", "NEXT RUN", "LAST RUN", "STATE", "SERVER"], &rows)
}

fn format_job(job: &JobView) -> String {
    let JobView { group, name, schedule, time_zone, next, runs, .. } = job;
    let next = next.as_ref().map_or("none", |next| &next.local);
    let mut text = format!("{name} of {group}: {schedule} ({time_zone}); next run: {next}");
    if runs.is_empty() {
        return text;
    }
    let row = |run: &RunView| {
        let ended_at = run.ended_at.filter(|_| run.server.is_some());
        let duration = ended_at.map(|at| format!("{} s", at.0.saturating_sub(run.due.at.0)));
        let (server, version) = (or_dash(run.server.as_ref()), or_dash(run.version.as_ref()));
        vec![
            run.due.local.clone(),
            run.state.to_string(),
            server,
            version,
            or_dash(duration.as_ref()),
        ]
    };
    let rows: Vec<_> = runs.iter().map(row).collect();
    text += &format!("\n{}", table(&["DUE", "STATE", "SERVER", "VERSION", "ENDED AFTER"], &rows));
    if let Some((run, reason)) = runs.iter().find_map(|run| Some((run, run.reason.as_ref()?))) {
        text += &format!("\n{}, {}: {}", run.due.local, run.state, printable(reason));
    }
    if let Some(server) = runs.iter().find_map(|run| run.server.as_ref()) {
        text += &format!(
            "\nFor the output, on {server}: journalctl -u baton-job-{group}.{name}.service -u 'baton-job-{group}.{name}:*'"
        );
    }
    text
}
