//! Packages the Helm chart.

use super::context::{Context, VERSION};
use crate::error::Failure;
use crate::{conda, shell};

/// Where Helm is installed if it is not on the `PATH`. `ci/release/check.sh` looks there too.
const PREFIX: &str = "target/ci-tools";

pub(super) fn package(context: &Context<'_>) -> Result<(), Failure> {
    context.step(&find_helm(context)?, &["package", &context.source("ci/chart")])?;
    // Helm and npm give their archives the same name.
    let name = format!("{}/sierradb-chart-{VERSION}.tgz", context.out);
    context.step("mv", &[&format!("sierradb-{VERSION}.tgz"), &name])
}

fn find_helm(context: &Context<'_>) -> Result<String, Failure> {
    let places = ["helm".to_owned(), context.source(&format!("{PREFIX}/bin/helm"))];
    let search =
        || places.iter().find(|helm| shell::output(context.root, helm, &["version"]).is_ok());
    if search().is_none()
        && let Err(failure) =
            conda::install(context.root, &context.root.join(PREFIX), "kubernetes-helm")
    {
        println!("{failure}");
    }
    let what =
        "Helm is missing; put it on PATH, or install micromamba so that it can be downloaded";
    search().cloned().ok_or_else(|| Failure::Release { what: what.to_owned() })
}
