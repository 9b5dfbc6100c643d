//! Adoption from a laptop, and `baton server add --like`, which copies the adopted service to new
//! servers.

use baton_tests::client::LoadClient;
use baton_tests::lab::LabImage;

use super::{SHOP, env_value, run_on_laptop, start_with_laptop};
use crate::shop::assert_none_failed;

const UNIT: &str = "[Service]\nUser=shop\nWorkingDirectory=/srv/shop\nEnvironmentFile=/etc/shop.env\n\
                    ExecStart=/usr/bin/gunicorn --threads 4 --bind 0.0.0.0:8000 shop:app\n[Install]\nWantedBy=multi-user.target\n";

const SITE: &str = "upstream shop { server web1:8000; server web2:8000; }\nserver { listen 80 default_server; location / { proxy_pass http://shop; } }\n";

#[test]
fn an_adopted_service_behind_nginx_grows_from_two_servers_to_eight() {
    let new = ["web3", "web4", "web5", "web6", "web7", "web8"];
    let Some(lab) = start_with_laptop(LabImage::Standard, &new) else { return };
    for server in [&lab["web1"], &lab["web2"]] {
        server.put_file("/srv/shop/shop.py", SHOP);
        server.put_file("/etc/shop.env", "STRIPE_KEY=s3cr3t\n");
        server.put_file("/etc/systemd/system/shop.service", UNIT);
        server.put_file(
            "/etc/systemd/system/shop.service.d/more.conf",
            "[Service]\nEnvironmentFile=/etc/shop/more/env\n",
        );
        server.put_file("/etc/shop/more/env", "MORE=yes\n");
        server.output("useradd --system --uid 777 shop && chmod 600 /etc/shop.env && chmod 644 /etc/shop/more/env && install -d -m 750 -g shop /etc/shop && install -d -o shop /srv/shop/uploads && systemctl enable --now shop");
        server.wait_for("curl -sf localhost:8000");
    }
    lab["lb1"].put_file("/etc/nginx/sites-enabled/default", SITE);
    lab["lb1"].output("systemctl restart nginx");
    lab["web8"].put_file("/etc/shop.env", "STRIPE_KEY=mine\n");
    lab["web7"].output("install -d -m 755 /etc/shop");
    let users = LoadClient::browse((lab["lb1"].address, 80).into(), 20);

    run_on_laptop(&lab, "baton adopt shop.service -g web --persist uploads --balancer lb1", 0);
    let hosts = new.map(|it| format!("dev@{it}")).join(" ");
    assert!(run_on_laptop(&lab, &format!("baton server add {hosts}"), 2).contains("--like"));
    let output = run_on_laptop(&lab, &format!("baton server add {hosts} --like web2 --yes"), 0);
    assert!(output.contains("ExecStart=/usr/bin/gunicorn") && output.contains("lb1 sends to them"));
    assert!(output.contains("on web8, /etc/shop.env differs") && !output.contains("s3cr3t"));
    assert_none_failed(users);

    for name in new {
        let key = if name == "web8" { "mine" } else { "s3cr3t" };
        assert_eq!(["STRIPE_KEY", "MORE"].map(|it| env_value(&lab[name], it)), [key, "yes"]);
        lab[name].output(
            "runuser -u shop cat /etc/shop/more/env && ! runuser -u nobody cat /etc/shop/more/env",
        );
    }
    let rights = lab["web3"].output(
        "stat -c '%u %a' /etc/shop.env /srv/shop/uploads | xargs; systemctl is-enabled shop",
    );
    assert_eq!(rights, "0 600 777 755\nenabled");
    assert!(run_on_laptop(&lab, "baton status", 0).contains("8/8"));
}
