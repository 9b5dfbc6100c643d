//! A binary that contains only the shim, for the runtime's tests. It behaves like `baton shim`.

fn main() -> std::process::ExitCode {
    let mut args = std::env::args_os().skip(1);
    if args.next().as_deref() != Some("shim".as_ref()) {
        eprintln!("usage: shim shim --dir DIR [--detach] [--process-tree]");
        return std::process::ExitCode::from(2);
    }
    baton_service::shim::main(args)
}
