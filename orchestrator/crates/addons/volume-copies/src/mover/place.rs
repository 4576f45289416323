//! Chooses the node of an attempt: by the room on its disk, and then as the scheduler would.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};

use api::Key;
use api::volume_requests::{Action, Request, Status, Transfer, Volume};
use controller_runtime::local_path::ROOT_ANNOTATION;
use controller_runtime::view::Pod;
use scheduler::relocate::Relocation;
use volume_files::ErrorKind;

use crate::mover::Mover;
use crate::mover::copy::name_of;
use crate::mover::facts::is_ready;
use crate::mover::plan::room::{self, Offer};
use crate::mover::plan::{self, Facts};

/// The nodes that are asked for their room at the same time.
const ASKED_AT_ONCE: usize = 32;
/// The time that a node has to measure its room. Other requests wait meanwhile.
const OFFER_TIMEOUT: Duration = Duration::from_secs(30);

/// The node that was chosen.
pub(crate) struct Place {
    pub(crate) node: String,
    /// The directory in which it keeps volumes.
    pub(crate) root: String,
}

/// Why no node was chosen.
pub(crate) struct NoPlace {
    pub(crate) why: String,
    /// The nodes that lack room.
    pub(crate) full: Vec<String>,
}

impl From<String> for NoPlace {
    fn from(why: String) -> Self {
        Self { why, full: Vec::new() }
    }
}

/// The files that the last attempt has left on its node.
#[derive(Default)]
pub(crate) struct Begun {
    /// By volume, the path of the directory that has them.
    pub(crate) paths: BTreeMap<String, String>,
    bytes: u64,
}

impl Mover {
    /// Asks the last attempt's node which of its directories exist. Fails if that node is ready and
    /// does not answer, as while it restarts.
    pub(crate) async fn find_begun(&self, volume: &Volume) -> volume_files::Result<Begun> {
        let mut begun = Begun::default();
        for (name, directory) in plan::resumable(volume) {
            if begun.paths.contains_key(name) || self.root_of(&directory.node, &[]).is_err() {
                continue;
            }
            match self.directories.size(&directory.node, name_of(&directory.path)).await {
                Ok(bytes) => {
                    begun.paths.insert(name.to_owned(), directory.path);
                    begun.bytes += bytes;
                }
                Err(error) if error.kind == ErrorKind::Unavailable => return Err(error),
                // The directory is missing, or the node's release cannot resume.
                Err(_) => {}
            }
        }
        Ok(begun)
    }

    /// Chooses a node with room for `needed` bytes. `may_leave` allows others than the present one.
    pub(crate) async fn choose_node(
        &self,
        facts: &Facts,
        request: &Request,
        needed: u64,
        begun: &Begun,
        may_leave: bool,
    ) -> Result<Place, NoPlace> {
        let status = facts.volume.answer().cloned().unwrap_or_default();

        let offer = |node: String| {
            let held = if node == status.node { begun.bytes } else { 0 };
            self.offer(node, needed, held)
        };
        let asked: Vec<_> =
            self.candidates(facts, request, may_leave)?.into_iter().map(offer).collect();
        let offers: Vec<_> = stream::iter(asked).buffered(ASKED_AT_ONCE).collect().await;

        let mut refusal = None;
        for nodes in room::rank(&offers, needed, facts.volume.node(), &status) {
            match self.schedule(facts, request, &status, nodes) {
                Ok(node) => return Ok(Place { root: self.root_of(&node, &[])?, node }),
                Err(why) => refusal = refusal.or(Some(why)),
            }
        }

        let causes: Vec<_> = room::shortage(&offers, needed).into_iter().chain(refusal).collect();
        let full = offers.into_iter().filter(|offer| !offer.fits(needed)).map(|offer| offer.node);
        Err(NoPlace { why: causes.join("; "), full: full.collect() })
    }

    /// The nodes that the request allows, and that can hold its volumes. There is at least one.
    fn candidates(
        &self,
        facts: &Facts,
        request: &Request,
        may_leave: bool,
    ) -> Result<Vec<String>, String> {
        let home = facts.volume.node();
        let mut nodes = Vec::new();
        if matches!(request.action, Action::Restore | Action::RecoverIfLost)
            && facts.nodes.contains_key(home)
        {
            self.root_of(home, &[])?;
            nodes.push(home.to_owned());
        }

        if may_leave && let Some(node) = &request.to {
            self.root_of(node, &facts.group)?;
            nodes.push(node.clone());
        } else if may_leave {
            let names = self.nodes.keys().into_iter().map(|key| key.name);
            let is_usable = |name: &String| self.root_of(name, &facts.group).is_ok();
            nodes.extend(names.filter(|name| name != home && is_usable(name)));
        }

        if nodes.is_empty() {
            return Err("no other node is ready and offers volumes of its class".to_owned());
        }
        Ok(nodes)
    }

    /// Asks a node for its room. One that cannot tell is tried too: its sink refuses what does not fit.
    async fn offer(&self, node: String, needed: u64, held: u64) -> Offer {
        let mut offer = Offer { node, held, ..Offer::default() };
        let ask = async {
            // These come first, so that bytes written meanwhile count twice and not never.
            let others = self.active().into_iter().filter(|status| status.node == offer.node);
            let transfers: Vec<_> = others.flat_map(|status| status.transfers).collect();
            for transfer in &transfers {
                offer.incoming += self.bytes_to_come(&offer.node, transfer).await;
            }
            let wanted = needed.saturating_add(offer.incoming);
            offer.free = self.directories.room(&offer.node, wanted).await.ok();
        };
        let _ = tokio::time::timeout(OFFER_TIMEOUT, ask).await;
        offer
    }

    async fn bytes_to_come(&self, node: &str, transfer: &Transfer) -> u64 {
        for path in std::iter::once(&transfer.path).chain(&transfer.resumes) {
            if let Ok(written) = self.directories.size(node, name_of(path)).await {
                return transfer.bytes.saturating_sub(written);
            }
        }
        transfer.bytes
    }

    /// The best of `nodes` by the constraints of the volumes' pods.
    fn schedule(
        &self,
        facts: &Facts,
        request: &Request,
        status: &Status,
        nodes: Vec<String>,
    ) -> Result<String, String> {
        let mut pods = self.pods_of(&facts.group);
        // A pod that is being deleted stands for its successor, until that exists.
        if pods.iter().any(|pod| !pod.meta.is_deleting()) {
            pods.retain(|pod| !pod.meta.is_deleting());
        }

        if let [node] = &nodes[..] {
            // The pods that the last attempt has evicted may not be back yet, so keep its choice.
            let was_chosen = request.to.is_some() || *node == status.node;
            if node == facts.volume.node() || (was_chosen && pods.is_empty()) {
                return Ok(node.clone());
            }
        }

        let volumes = facts.group.iter().map(|member| member.name.clone()).collect();
        let relocation = Relocation { pods, volumes, nodes, assumed: self.assumed() };
        let place = request
            .to
            .as_ref()
            .map_or_else(|| "any other node".to_owned(), |to| format!("node {to}"));
        let node = self.relocator.choose_node(relocation);
        node.map_err(|why| format!("it cannot go to {place}: {why}"))
    }

    /// The directory in which a node keeps volumes, or why the node cannot take `volumes`.
    fn root_of(&self, name: &str, volumes: &[Volume]) -> Result<String, String> {
        let node = self.nodes.get(&Key::cluster(name));
        let node = node.ok_or_else(|| format!("there is no node {name}"))?;
        if !is_ready(&node) {
            return Err(format!("node {name} is not ready"));
        }

        let views = volumes.iter().filter_map(|volume| self.view(&volume.name));
        let mut classes = views.filter_map(|view| self.classes.get(&Key::cluster(view.class())));
        if let Some(class) = classes.find(|class| !class.provisions_for(&node.meta.labels)) {
            return Err(format!("the class {} does not allow node {name}", class.meta.name));
        }

        let root = node.meta.annotation(ROOT_ANNOTATION).map(str::to_owned);
        root.ok_or_else(|| format!("node {name} offers no directory for volumes"))
    }

    /// Maps each pod's UID to the node that its volume is moving to or, for an unscheduled pod, is
    /// on.
    fn assumed(&self) -> BTreeMap<String, String> {
        let with_volume = |pod: Arc<Pod>| {
            let volume = self.volumes_of(&pod).pop().filter(|it| it.directory.is_some())?;
            Some((pod.meta.uid.clone(), volume.node().to_owned()))
        };
        let waiting = self.pods.list().into_iter().filter(|pod| pod.node.is_empty());
        let mut assumed = BTreeMap::from_iter(waiting.filter_map(with_volume));

        for status in self.active() {
            let pods = status.transfers.iter().flat_map(|transfer| self.users(&transfer.volume));
            assumed.extend(pods.map(|pod| (pod.meta.uid.clone(), status.node.clone())));
        }
        assumed
    }
}
