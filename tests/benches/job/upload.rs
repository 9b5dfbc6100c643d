//! Times `baton --remote deploy` of 12 MB of random bytes, with a round trip of 150 ms and 100 Mbit/s:
//! as sources with a build that does nothing, and as finished files.

use std::io::{BufRead as _, BufReader, Read as _};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use baton_tests::binaries::baton;
use baton_tests::tcp_proxy::{LinkShape, TcpProxy};

use crate::median;
use crate::servers::{self, PORT, SERVICE};

const FILE_COUNT: usize = 600;
const FILE_BYTES: u64 = 20_000;

const LINK: LinkShape =
    LinkShape { round_trip: Duration::from_millis(150), mbit: Some(100.0), cut_after: None };

/// Result of one deployment. Times are in seconds from the start of the command.
struct Measurement {
    uploaded: f64,
    done: f64,
    megabytes: f64,
}

pub fn compare(runs: u32) {
    let lab = servers::start(&["web1"]);
    let web1 = &lab["web1"];
    let settings = format!("vars.port = '{PORT}'");
    servers::form_mesh(&lab, &[web1], &settings, "--min-healthy 1s --allow-downtime");
    web1.output("baton config set remote_listen 0.0.0.0:7402 && systemctl restart baton");
    let key = web1.output("baton key new ci --service shop --deploy web");
    let proxy = TcpProxy::start((web1.address, 7402).into(), LINK);
    println!(
        "| upload | until uploaded | until the command ends | MB sent |\n|{}",
        " --- |".repeat(4)
    );
    for (name, build) in [("finished files", ""), ("sources", "[build]\ncommand = ['true']\n")] {
        let all = Vec::from_iter((0..runs).map(|run| {
            let (project, version) =
                (tempfile::tempdir().unwrap(), format!("{}-{run}", &name[..7]));
            write_project(project.path(), &version, &[SERVICE, build].concat());
            let mut command = Command::new(baton());
            command.env("BATON_KEY", &key).current_dir(project.path());
            command.args([
                "--remote",
                &proxy.address.to_string(),
                "deploy",
                ".",
                "--version",
                &version,
            ]);
            deploy(command.args((!build.is_empty()).then_some("--build")), &proxy)
        }));
        let median = |figure: fn(&Measurement) -> f64| median(all.iter().map(figure));
        let (uploaded, done) = (median(|run| run.uploaded), median(|run| run.done));
        println!("| {name} | {uploaded:.1} | {done:.1} | {:.1} |", median(|run| run.megabytes));
    }
}

fn write_project(directory: &Path, version: &str, definition: &str) {
    std::fs::write(directory.join("baton.toml"), definition).unwrap();
    std::fs::write(directory.join("VERSION"), version).unwrap();
    let random = std::fs::File::open("/dev/urandom").unwrap();
    for number in 0..FILE_COUNT {
        let mut file = std::fs::File::create(directory.join(number.to_string())).unwrap();
        std::io::copy(&mut (&random).take(FILE_BYTES), &mut file).unwrap();
    }
}

fn deploy(command: &mut Command, proxy: &TcpProxy) -> Measurement {
    let (started_at, mut uploaded) = (Instant::now(), f64::NAN);
    let mut runner = command.stdout(Stdio::piped()).spawn().unwrap();
    for line in BufReader::new(runner.stdout.take().unwrap()).lines().map(Result::unwrap) {
        eprintln!("{:5.1} s  {line}", started_at.elapsed().as_secs_f64());
        if line.contains("uploaded ") {
            uploaded = started_at.elapsed().as_secs_f64();
        }
    }
    assert!(runner.wait().unwrap().success());
    let megabytes = proxy.take_uploaded_bytes() as f64 / 1e6;
    Measurement { uploaded, done: started_at.elapsed().as_secs_f64(), megabytes }
}
