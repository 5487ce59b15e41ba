//! Replaces the certificates in the folders of all nodes. It never makes a CA, because no client
//! would trust that.

use std::collections::BTreeSet;
use std::path::Path;

use super::{InitError, existing, node, steps};

/// Returns what to do next.
pub(super) fn renew(dir: &Path) -> Result<String, InitError> {
    let mut nodes = existing::nodes(dir)?;
    // The nodes in one folder share its certificate.
    let mut folders = BTreeSet::new();
    nodes.retain(|old| folders.insert(old.dir.clone()));
    let signer = existing::signer(dir)?;
    let renewed = nodes.iter().map(|old| signer.files_of(&old.node.machine)).collect::<Result<Vec<_>, _>>()?;

    for (node, files) in nodes.iter().zip(renewed) {
        files.replace_in(&node.dir).map_err(|source| InitError::Interrupted { path: node.dir.clone(), source })?;
    }

    let installed = nodes.iter().filter(|node| node.dir.join(node::INSTALLER).exists());
    let installed: Vec<_> = installed.map(|old| (old.node.machine.host.as_str(), old.dir.as_path())).collect();
    Ok(steps::after_renew(dir, &signer, nodes.len(), &installed))
}
