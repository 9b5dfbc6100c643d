//! First deployments of each kind of project.

use baton_tests::lab::laptop::LAPTOP;

use super::{Reader, mesh, served};
use crate::containers::dockerfile::{put_base, put_project};
use crate::groups::typed;
use crate::laptop::readme::put_django;

#[test]
fn django_gets_a_place_for_its_uploads() {
    let Some(lab) = mesh(&[]) else { return };
    put_django(&lab);
    // `baton new` proposes only one server for a database in a file.
    let database = "DATABASES['default']['NAME'] = os.environ.get('DATABASE_URL', ':memory:')";
    typed(&lab, &format!("echo \"{database}\" >>shop/settings.py"), 0);
    let mut reader = Reader::of(&lab, "applications");
    reader.through("new");
    // The part `laptop` has the mirror from which a release gets its own Python.
    typed(&lab, "sed -i '/^python = /d' baton.toml", 0);
    reader.through("deploy");
    assert_eq!(served(&lab, "shop.example"), "hello there");
    typed(&lab, "baton run -- touch media/cat.png", 0);
}

#[test]
fn a_static_site_is_served() {
    let Some(lab) = mesh(&[]) else { return };
    lab[LAPTOP].put_in_project("index.html", "v1");
    Reader::of(&lab, "sites").through("deploy");
    assert_eq!(served(&lab, "shop.example"), "v1");
}

#[test]
fn a_dockerfile_is_served() {
    let Some(lab) = mesh(&[]) else { return };
    ["web1", "web2"].into_iter().for_each(|it| lab[it].start_engine("docker", true));
    put_base(&lab["web1"], "docker");
    put_project(&lab);
    Reader::of(&lab, "containers").through("deploy");
    assert_eq!(served(&lab, "shop.example"), "v1");
}
