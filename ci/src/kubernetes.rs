//! Installs the programs that the test in `ci/kubernetes/` needs, and starts it. It runs the Helm chart in a real API
//! server, with real servers as its pods.

use crate::error::Failure;
use crate::{conda, shell};
use std::path::{Path, PathBuf};

/// Packages of conda-forge, each after a program that shows that it is installed. Kubernetes has one version, because
/// the test sets a feature gate, and gates are removed over time.
const PACKAGES: [(&str, &str); 5] = [
    ("kube-apiserver", "kubernetes-server=1.34"),
    ("kubectl", "kubernetes-client=1.34"),
    ("helm", "kubernetes-helm>=4"),
    ("etcd", "etcd"),
    ("minio", "minio-server>=2025"),
];

/// The options of `cargo ci kubernetes`.
#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// The server to test [default: a release build]
    #[arg(long, value_name = "PATH")]
    binary: Option<PathBuf>,
    /// Run only this step after the first start, such as update or restore; can be repeated [default: all steps]
    #[arg(long, value_name = "STEP")]
    only: Vec<String>,
}

pub(crate) fn run(root: &Path, options: &Options) -> Result<(), Failure> {
    let binary = match &options.binary {
        Some(path) => path.canonicalize().map_err(Failure::file(path))?,
        None => {
            shell::step(root, "cargo", &["build", "--release", "--target-dir=target"])?;
            root.join("target/release/sierradb")
        }
    };
    let tools = root.join("target/kubernetes/tools");
    for (program, package) in PACKAGES {
        if !tools.join("bin").join(program).exists() {
            conda::install(root, &tools, package)?;
        }
    }
    let path = format!("{}/bin:{}", tools.display(), std::env::var("PATH").unwrap_or_default());
    let binary = binary.to_string_lossy();
    let mut test = vec!["-B", "ci/kubernetes/main.py", "--out=target/kubernetes/runs"];
    test.extend(["--binary", &binary]);
    test.extend(options.only.iter().flat_map(|step| ["--only", step]));
    shell::step_with_env(root, &[("PATH", &path)], "python3", &test)
}
