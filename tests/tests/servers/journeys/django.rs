//! The Django admin site, with neither `SECURE_PROXY_SSL_HEADER` nor `CSRF_TRUSTED_ORIGINS`. The
//! update changes a style sheet and a script, whose names WhiteNoise derives from their content.

use baton_tests::browser::BrowserAction::{Attach, Click, Download, Fill, Open, See};
use baton_tests::lab::Lab;
use baton_tests::lab::laptop::LAPTOP;

use super::{Database, Journey, run_on_laptop};

const REQUIREMENTS: &str =
    "django==4.2.16\ngunicorn==23.0.0\nwhitenoise==6.7.0\npsycopg2-binary==2.9.10\n";

/// Makes a project with one model, as the tutorial does, and follows the checklist for deployments.
const PROJECT: &str = r#"set -e
for wheel in /srv/wheels/*-any.whl; do python3 -m zipfile -e $wheel $(python3 -m site --user-site); done
python3 -m django startproject shop . && python3 manage.py startapp notes
echo 'class Note(models.Model): title = models.CharField(max_length=80); file = models.FileField()' >>notes/models.py
cat >>notes/admin.py <<END
from .models import Note
@admin.register(Note)
class NoteAdmin(admin.ModelAdmin):
    class Media:
        css, js = {"all": ["note.css"]}, ["note.js"]
END
mkdir notes/static && echo 'p { order: 1 }' >notes/static/note.css && echo 'console.log(1)' >notes/static/note.js
echo 'INSTALLED_APPS += ["notes"]' >>shop/settings.py
python3 manage.py makemigrations && rm -f db.sqlite3
sed -i 's/^DEBUG = .*/DEBUG = False/; s/^ALLOWED_HOSTS = .*/ALLOWED_HOSTS = ["shop.example"]/' shop/settings.py
cat >>shop/settings.py <<END
import os
SECRET_KEY = os.environ["SECRET_KEY"]
DATABASES["default"] = {"ENGINE": "django.db.backends.postgresql", "HOST": "laptop", "NAME": "shop", "USER": "shop", "PASSWORD": os.environ["DB_PASSWORD"]}
MIDDLEWARE.insert(1, "whitenoise.middleware.WhiteNoiseMiddleware")
CSRF_COOKIE_SECURE = SESSION_COOKIE_SECURE = True
STATIC_ROOT = BASE_DIR / "staticfiles"
STATICFILES_STORAGE = "whitenoise.storage.CompressedManifestStaticFilesStorage"
MEDIA_ROOT = BASE_DIR / "media"
MEDIA_URL = "media/"
END
cat >>shop/urls.py <<END
from django.views import generic, static
to = lambda url: generic.RedirectView.as_view(url=url)
urlpatterns += [path("", to("/admin/")), path("favicon.ico", to("/static/admin/img/search.svg")), path("media/<path>", static.serve, {"document_root": "media"})]
END
"#;

fn put_project(lab: &Lab) -> bool {
    [LAPTOP, "web1"].into_iter().for_each(|name| lab[name].put_wheels("3.13", REQUIREMENTS));
    lab[LAPTOP].put_in_project("requirements.txt", REQUIREMENTS);
    run_on_laptop(lab, PROJECT, 0);
    lab["web1"].put_mirror(&["python=3.13"]).then(|| lab["web1"].use_mirror()).is_some()
}

#[test]
#[rustfmt::skip]
fn django_admin_works_through_an_update_and_a_rollback() {
    Journey {
        packages: &[],
        database: Database::Postgres,
        project: put_project,
        after_new: "grep -x 'python = \"3.13\"' baton.toml",
        after_deploy: "baton run -- env DJANGO_SUPERUSER_PASSWORD=pw venv/bin/python manage.py createsuperuser --noinput --username ann --email ann@shop.example",
        uploads: Some("media"),
        first_actions: &[
            Open("/"), Fill("#id_username", "ann"), Fill("#id_password", "pw"), Click("[type=submit]"), See("Site administration"),
            Open("/admin/notes/note/add/"), Fill("#id_title", "cat"), Attach("#id_file"), Click("[name=_continue]"), See("was added successfully"),
        ],
        repeated_actions: &[Download(".file-upload a"), Fill("#id_title", "dog"), Click("[name=_continue]"), See("was changed successfully")],
        update: ("sed -i s/1/2/ notes/static/* && echo 'admin.site.site_header = \"second edition\"' >>notes/admin.py", "/admin/login/"),
    }
    .run();
}
