//! First deployments of each kind of project.

use baton_tests::guide::exact_steps;
use baton_tests::lab::laptop::LAPTOP;

use super::{PageReader, distinct_responses, read_guide_page, start_mesh};
use crate::containers::dockerfile::{import_base_image, put_project};
use crate::groups::run_on_laptop;
use crate::laptop::readme::put_django;

#[test]
fn django_gets_a_writable_directory_for_uploads() {
    let Some(lab) = start_mesh(&[]) else { return };
    put_django(&lab);
    // `baton new` proposes only one server for a database in a file.
    let database = "DATABASES['default']['NAME'] = os.environ.get('DATABASE_URL', ':memory:')";
    run_on_laptop(&lab, &format!("echo \"{database}\" >>shop/settings.py"), 0);
    let mut reader = PageReader::new(&lab, "applications");
    reader.run_through("new");
    // Only the tests in `laptop` have the mirror from which a release gets its own Python.
    run_on_laptop(&lab, "sed -i '/^python = /d' baton.toml", 0);
    reader.run_through("deploy");
    assert_eq!(distinct_responses(&lab, "shop.example"), "hello there");
    let uploads = "MEDIA_ROOT, MEDIA_URL = BASE_DIR / 'media', 'media/'";
    run_on_laptop(&lab, &format!("echo \"{uploads}\" >>shop/settings.py"), 0);
    let [route] = exact_steps(read_guide_page("applications").leak(), "Python");
    reader.follow(&route);
    // The servers share no storage.
    run_on_laptop(&lab, "baton group set shop --persist media --separate-files && baton deploy", 0);
    for server in ["web1", "web2"] {
        run_on_laptop(
            &lab,
            &format!("baton --ssh dev@{server} run -- sh -c 'echo cat >media/cat.html'"),
            0,
        );
    }
    let response = lab[LAPTOP].output("curl -sSfi https://shop.example/media/cat.html");
    assert!(response.ends_with("cat") && response.contains("policy: sandbox"), "{response}");
}

#[test]
fn a_static_site_is_served() {
    let Some(lab) = start_mesh(&[]) else { return };
    lab[LAPTOP].put_in_project("index.html", "v1");
    PageReader::new(&lab, "sites").run_through("deploy");
    assert_eq!(distinct_responses(&lab, "shop.example"), "v1");
}

#[test]
fn a_dockerfile_is_served() {
    let Some(lab) = start_mesh(&[]) else { return };
    ["web1", "web2"].into_iter().for_each(|it| lab[it].start_engine("docker", true));
    import_base_image(&lab["web1"], "docker");
    put_project(&lab);
    PageReader::new(&lab, "containers").run_through("deploy");
    assert_eq!(distinct_responses(&lab, "shop.example"), "v1");
}
