//! Tests `docs/guides/applications/python.md`. All checks share one cluster and one compiled interpreter.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use coracle_test_support::tool;
use flate2::read::GzDecoder;

use super::project::wheels;
use super::{Project, curl};
use crate::harness::{expect_exit, stdout};

#[test]
fn applications_serve_requests() {
    let (Some(_), Some(_), Some(_)) = (tool("curl"), tool("openssl"), tool("uv")) else { return };
    let Some(wheels) = wheels() else { return };
    let Some(mut project) = Project::python() else { return };
    project.append("app.py", include_str!("python/routes.py"));
    project.append("coracle.toml", "volume = \"100Mi\"\n");
    fs::write(project.file("library_checks.py"), include_str!("python/library_checks.py")).unwrap();
    fs::write(project.file("hashing_checks.py"), include_str!("python/hashing_checks.py")).unwrap();
    project.up(&[]);
    let url = project.run();
    for module in ["library", "hashing"] {
        assert_eq!(curl(&format!("{url}/checks/{module}"), &[]), "ok", "{module}");
    }
    check_commands(&project);
    check_build_messages(&project);
    check_uv_lock(&project, &wheels);
    check_flask_tutorial(&project, &wheels);
    check_django_admin(&project, &wheels);
    super::python_asgi::check(&project);
    super::load::check(&project, &url);
    // This is more than the memory limit, which only works if the adapter frees what it sends.
    assert_eq!(
        curl(&format!("{url}/wsgi/large"), &["-o", "/dev/null", "-w", "%{size_download}"]),
        "300000000"
    );
    super::python_sqlite::check(&project, &url);
}

fn check_commands(project: &Project) {
    let python = |code: &str| project.coracle(&["app", "exec", "--", "python", "-c", code]);
    expect_exit(7, &mut python("raise SystemExit(7)"));
    expect_exit(7, &mut python("import os; os._exit(7)"));
    expect_exit(7, &mut project.coracle(&["app", "exec", "--", "python", "-Bucraise SystemExit(7)"]));
    assert_eq!(stdout(&mut python("print('x' * 300000)")).len(), 300_001);
    let forged = "from urllib.request import *; \
        print(urlopen(Request('http://hello/scheme', None, {'X-Forwarded-Proto': 'https', 'X-Forwarded-For': 'a'})).read())";
    assert_eq!(stdout(&mut python(forged)), "b'http,'\n");
    let code = "import random, tempfile, uuid; print(random.random(), tempfile.mktemp(), uuid.uuid4())";
    let [first, second] = [code; 2].map(|code| stdout(&mut python(code)));
    assert!(first.split(' ').zip(second.split(' ')).all(|(a, b)| a != b), "{first}{second}");
}

fn check_build_messages(project: &Project) {
    let app = App::new(project, "messages", "");
    for (file, content, status, expected) in [
        ("pyproject.toml", "project.requires-python = '>=3.15'", 1, "pyproject.toml requires >=3.15"),
        ("pyproject.toml", "", 1, "failed to find the application"),
        ("main.py", "def app(:", 1, "SyntaxError"),
        ("main.py", "", 1, "failed to find the application"),
        ("src/shop/__init__.py", "def create_app(): pass", 0, ""),
        ("requirements.txt", "bcrypt\nmarkupsafe\nmysqlclient", 0, "warning: bcrypt "),
        (
            "src/shop/__init__.py",
            "import bcrypt\napp = 1",
            1,
            "(src/shop/__init__.py imports bcrypt): needs a",
        ),
        (
            "Procfile",
            "web: gunicorn shop\nrelease: npm test\nworker: a | b",
            1,
            "release process: npm is not",
        ),
        ("Procfile", "web: gunicorn shop\nrelease: npm test\nworker: a | b", 1, "worker process: `|` needs"),
        ("Procfile", "web: gunicorn shop\nrelease: npm test", 1, "alternative: use PyMySQL"),
        ("coracle.toml", "name = 'a'\nprocesses.web = 'gunicorn \"shop:f(x)\"'", 1, "invalid entry point"),
    ] {
        app.write(file, content);
        let printed = expect_exit(status, &mut app.coracle("build")).1;
        assert!(printed.contains(expected), "{printed}");
    }
}

/// The lock pins an older release than the project allows.
fn check_uv_lock(project: &Project, wheels: &Path) {
    let app = App::new(
        project,
        "locked",
        "processes.web = 'cd web && gunicorn -e NAME=idna -w 3 \"shop:build()\"'",
    );
    app.write(
        "pyproject.toml",
        "[project]\nname = 'locked'\nversion = '1'\nrequires-python = '>=3.14'\ndependencies = ['idna']",
    );
    app.write("web/shop.py", include_str!("python/locked.py"));
    let mut lock = Command::new("uv");
    lock.args(["lock", "--no-index", "--no-cache", "--upgrade-package", "idna==3.7", "--find-links"])
        .arg(wheels);
    stdout(lock.current_dir(&app.dir));
    assert_eq!(app.deploy()("", &[]), "3.7");
}

fn check_flask_tutorial(project: &Project, wheels: &Path) {
    let root = project.root.path();
    let sdist = File::open(find(wheels, "flask-*.tar.gz")).unwrap();
    tar::Archive::new(GzDecoder::new(sdist)).unpack(root).unwrap();
    fs::rename(find(root, "flask-*/examples/tutorial"), root.join("flaskr")).unwrap();
    let app = App::new(project, "flaskr", "health-path = '/hello'\nenv.FLASK_INSTANCE_PATH = '/data'");
    let visit = app.deploy();
    stdout(&mut app.coracle("app exec -- python -m flask --app flaskr init-db"));
    stdout(&mut app.coracle("app exec -- python -c open('/data/flaskr.sqlite')"));
    visit("auth/register", &["-d", "username=a&password=b"]);
    assert!(visit("auth/login", &["-d", "username=a&password=c"]).contains("Incorrect password"));
    visit("auth/login", &["-d", "username=a&password=b"]);
    assert!(visit("create", &["-d", "title=Ahoy&body=b"]).contains("<h1>Ahoy</h1>"));
    visit("static/style.css", &[]);
}

fn check_django_admin(project: &Project, wheels: &Path) {
    let app = App::new(project, "mysite", "env.DJANGO_SUPERUSER_PASSWORD = 'secret'");
    app.write("Procfile", "release: ./manage.py migrate\nweb: gunicorn mysite.wsgi --log-file -");
    let mut start = project.command("python3");
    start.args(["-c", include_str!("python/start_django.py")]);
    stdout(start.arg(find(wheels, "django-*.whl")).current_dir(&app.dir));
    app.write("requirements.txt", "django");
    let visit = app.deploy();
    stdout(&mut app.coracle(
        "app exec -- python manage.py createsuperuser --noinput --username a --email a@example.com",
    ));
    let page = visit("admin/", &[]);
    let token = page.split_once("csrfmiddlewaretoken\" value=\"").unwrap().1.split_once('"').unwrap().0;
    let form = format!("username=a&password=secret&csrfmiddlewaretoken={token}");
    assert!(visit("admin/login/?next=/admin/", &["-d", &form]).contains("Site administration"));
    visit("admin/auth/user/1/change/", &[]);
    visit("static/admin/css/base.css", &[]);
    stdout(&mut app.coracle("app exec -- python -c open('/collected/admin/css/base.css')"));
}

fn find(dir: &Path, pattern: &str) -> PathBuf {
    glob::glob(dir.join(pattern).to_str().unwrap()).unwrap().last().expect(pattern).unwrap()
}

/// Another application in the project's cluster.
struct App<'a> {
    project: &'a Project,
    dir: PathBuf,
}

impl<'a> App<'a> {
    fn new(project: &'a Project, name: &str, settings: &str) -> Self {
        let app = Self { project, dir: project.root.path().join(name) };
        app.write("coracle.toml", &format!("name = '{name}'\nvolume = '100Mi'\n{settings}"));
        app
    }

    fn write(&self, file: &str, content: &str) {
        let path = self.dir.join(file);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, content).unwrap();
    }

    fn coracle(&self, arguments: &str) -> Command {
        let mut command = self.project.coracle(&arguments.split(' ').collect::<Vec<_>>());
        command.current_dir(&self.dir);
        command
    }

    /// Returns a function that requests a path like a browser, and expects success.
    fn deploy(&self) -> impl Fn(&str, &[&str]) -> String {
        let printed = stdout(&mut self.coracle("deploy . --timeout 20m"));
        let url = printed.split_whitespace().find(|word| word.starts_with("https://")).unwrap().to_owned();
        let jar = self.dir.join(".cookies").display().to_string();
        move |path, flags| {
            let browser =
                ["--fail", "--location", "--referer", url.as_str(), "-b", jar.as_str(), "-c", jar.as_str()];
            curl(&format!("{url}{path}"), &[&browser[..], flags].concat())
        }
    }
}
