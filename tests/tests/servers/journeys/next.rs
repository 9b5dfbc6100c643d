//! Next.js, whose update changes the names of a style sheet and of a script.

use baton_tests::browser::BrowserAction::{Open, See};
use baton_tests::lab::Lab;
use baton_tests::lab::laptop::{LAPTOP, PROJECT};

use super::{Database, Journey};

/// Builds both versions on the host, because a lab cannot reach a package registry.
const BUILD: &str = r#"mkdir -p ../next/pages ../next/public && cd ../next && export NEXT_TELEMETRY_DISABLED=1
    echo '{"scripts": {"build": "next build"}}' >package.json && touch public/favicon.ico
    echo 'module.exports = { output: "standalone" }' >next.config.js
    echo 'import "../style.css"; export default ({ Component }) => <Component />' >pages/_app.js
    npm install --silent next@15.1.6 react@19.0.0 react-dom@19.0.0
    for edition in first second; do
        echo "p::after { content: '$edition' }" >style.css
        echo "import { useEffect, useState } from 'react'
            export default function Page() {
                const [state, setState] = useState('loads'); useEffect(() => setState('runs'), []); return <p>$edition edition {state}</p>
            }" >pages/index.js
        npm run build && cp -r .next/static .next/standalone/.next/ && cp -r public .next/standalone && mv .next/standalone ../files/$edition || exit
    done
    cd ../files"#;

fn put_project(lab: &Lab) -> bool {
    lab[LAPTOP].fetch(BUILD, "/home/ann/built");
    lab[LAPTOP]
        .output(&format!("cp -a /home/ann/built/first/. {PROJECT} && chown -R ann: /home/ann"));
    for server in ["web1", "web2"] {
        lab[server].output("apt-get update && DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends nodejs");
    }
    true
}

#[test]
fn next_js_assets_stay_available_during_update_and_rollback() {
    Journey {
        packages: &["--no-install-recommends nodejs"],
        database: Database::None,
        project: put_project,
        after_new: "grep server.js baton.toml",
        after_deploy: "true",
        uploads: None,
        first_actions: &[Open("/")],
        repeated_actions: &[Open("/"), Open("/"), See("edition")],
        update: ("rm -r .next && cp -a ../built/second/.next .", "/"),
    }
    .run();
}
