//! First deployments of each kind of project.

use baton_tests::lab::laptop::LAPTOP;

use super::{PageReader, distinct_responses, start_mesh};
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
    run_on_laptop(&lab, "baton run -- touch media/cat.png", 0);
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
