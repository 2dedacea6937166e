//! Packages one server binary as a tarball, a Debian package and a Python wheel.

use super::context::{Context, VERSION};
use crate::error::Failure;
use crate::shell;
use std::env::consts::ARCH;
use std::path::Path;

/// The licence notices of the server's libraries, which each package has. The file is written to the working folder.
const NOTICES: &str = "THIRD-PARTY-NOTICES";
/// The files of the checkout that the tarball holds.
const TARBALL_FILES: [&str; 7] = [
    "LICENSE",
    "ci/package/alerts.yml",
    "ci/package/backup.env",
    "ci/package/dashboard.json",
    "ci/package/sierra.toml",
    "ci/package/sierradb-backup.service",
    "ci/package/sierradb.service",
];

pub(super) fn package(context: &Context<'_>, binary: &Path) -> Result<(), Failure> {
    let stripped = format!("{}/sierradb", context.work);
    context.step("strip", &["-o", &stripped, &binary.to_string_lossy()])?;
    context.step(&context.source("ci/package/notices.sh"), &[NOTICES])?;
    wheel(context, &stripped)?;
    tarball(context, &stripped)?;
    deb(context, &stripped)
}

/// Installers put the `scripts` of a wheel into the `bin` folder of the environment, so the test helpers of the client
/// packages find the server on the `PATH`. The name `sierradb` is taken by the client.
fn wheel(context: &Context<'_>, binary: &str) -> Result<(), Failure> {
    let glibc = shell::output(context.root, &context.source("ci/package/glibc.sh"), &[binary])?;
    let platform = format!("manylinux_{}_{ARCH}", glibc.trim().replace('.', "_"));
    let [data, info] = ["data", "dist-info"]
        .map(|suffix| format!("{}/wheel/sierradb_server-{VERSION}.{suffix}", context.work));
    context.step("install", &["-D", "--mode=755", binary, &format!("{data}/scripts/sierradb")])?;
    let licenses = format!("--target-directory={info}/licenses");
    context
        .step("install", &["-D", "--mode=644", &licenses, &context.source("LICENSE"), NOTICES])?;

    let metadata = format!(
        "Metadata-Version: 2.4\n\
         Name: sierradb-server\n\
         Version: {VERSION}\n\
         Summary: The server and the command line tools of the event store SierraDB\n\
         License-Expression: {}\n\
         License-File: LICENSE\n\
         License-File: {NOTICES}\n",
        env!("CARGO_PKG_LICENSE")
    );
    let wheel = format!(
        "Wheel-Version: 1.0\n\
         Generator: cargo ci release\n\
         Root-Is-Purelib: false\n\
         Tag: py3-none-{platform}\n"
    );
    for (name, text) in [("METADATA", metadata), ("WHEEL", wheel)] {
        let path = format!("{info}/{name}");
        std::fs::write(&path, text).map_err(Failure::file(path))?;
    }
    context.python(&["-m", "wheel", "pack", "--dest-dir", &context.out, "wheel"])
}

fn tarball(context: &Context<'_>, binary: &str) -> Result<(), Failure> {
    let name = format!("sierradb-{VERSION}-linux-{ARCH}");
    context.step("install", &["-D", "--mode=755", binary, &format!("{name}/sierradb")])?;
    let files = TARBALL_FILES.map(|file| context.source(file));
    let mut arguments = vec!["--mode=644", "--target-directory", &name, NOTICES];
    arguments.extend(files.iter().map(String::as_str));
    context.step("install", &arguments)?;
    let file = format!("--file={}/{name}.tar.gz", context.out);
    // When root unpacks an archive, the files get the owner that it names.
    context.step("tar", &["--create", "--gzip", "--owner=0", "--group=0", &file, &name])
}

fn deb(context: &Context<'_>, binary: &str) -> Result<(), Failure> {
    context.step(&context.source("ci/package/deb.sh"), &[binary, NOTICES])?;
    let architecture = shell::output(context.root, "dpkg", &["--print-architecture"])?;
    let name = format!("deb/sierradb_{VERSION}_{}.deb", architecture.trim());
    context
        .step("mv", &[&shell::target_dir(context.root).join(name).to_string_lossy(), &context.out])
}
