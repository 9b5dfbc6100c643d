//! Program that is only a shim, for the tests of the runtime. It does what `baton shim` does.

fn main() -> std::process::ExitCode {
    let mut args = std::env::args_os().skip(1);
    if args.next().as_deref() != Some("shim".as_ref()) {
        eprintln!("usage: shim shim --dir DIR [--detach] [--process-tree]");
        return std::process::ExitCode::from(2);
    }
    baton_service::shim::main(args)
}
