//! How PEFT names an adapter's tensors, and how it selects the modules that have them.

use ballast_basemodel::{Architecture, LINEAR_NAMES, LinearSpec, NESTED_ROOT, ROOT};
use std::collections::BTreeSet;

/// Before the path of a module in the names of its tensors.
const PREFIX: &str = "base_model.model.";
/// After it, for A and for B.
const FACTORS: [&str; 2] = [".lora_A.weight", ".lora_B.weight"];
/// The paths that a decoder has in adapters. The last one is that of multimodal models before transformers 4.52.
const ROOTS: [&str; 3] = [ROOT, NESTED_ROOT, "language_model.model"];

/// Name and shape of A and of B, for the linear layer at `path` whose weight is `[out, in]`.
#[must_use]
pub fn tensors(path: &str, [out, inp]: [usize; 2], rank: usize) -> [(String, [usize; 2]); 2] {
    let [a, b] = FACTORS.map(|factor| format!("{PREFIX}{path}{factor}"));
    [(a, [rank, inp]), (b, [out, rank])]
}

/// The path of the linear layer that a tensor belongs to, and 0 for its A or 1 for its B.
pub(crate) fn factor(tensor: &str) -> Option<(&str, usize)> {
    let name = tensor.strip_prefix(PREFIX)?;
    FACTORS.iter().enumerate().find_map(|(which, factor)| Some((name.strip_suffix(factor)?, which)))
}

/// The decoder's path, and the rest of a path that leads into one of its layers: `.layers.0.mlp.up_proj`.
pub(crate) fn split_root(path: &str) -> Option<(&'static str, &str)> {
    ROOTS
        .into_iter()
        .find_map(|root| Some((root, path.strip_prefix(root).filter(|rest| rest.starts_with(".layers."))?)))
}

/// The layer of the decoder and the name of the linear layer in a path such as `model.layers.0.self_attn.q_proj`.
#[must_use]
pub fn place(path: &str) -> Option<(usize, &str)> {
    let mut parts = split_root(path)?.1.split('.');
    Some((parts.nth(2)?.parse().ok()?, parts.next_back()?))
}

/// Whether a target module, which is a name such as `q_proj` or a whole path, stands for this linear layer.
#[must_use]
pub fn selects(target: &str, linear: &LinearSpec) -> bool {
    target == linear.name || target == linear.path
}

/// The linear layers that target modules stand for, in the model's order.
#[must_use]
pub fn select(architecture: &Architecture, targets: &[impl AsRef<str>]) -> Vec<LinearSpec> {
    let mut linears = architecture.linears();
    linears.retain(|linear| targets.iter().any(|target| selects(target.as_ref(), linear)));
    linears
}

/// The `target_modules` with which PEFT adapts the linear layers at these paths and no others.
///
/// They are whole paths unless names say the same. In a multimodal model they never do: `q_proj` is also in the towers.
#[must_use]
pub fn peft_targets<'a>(paths: impl IntoIterator<Item = &'a str>) -> Vec<String> {
    let paths: Vec<&str> = paths.into_iter().collect();
    let is_plain = |path: &&str| split_root(path).is_some_and(|(root, _)| root == ROOT);
    let places: Vec<(usize, &str)> = paths.iter().copied().filter(is_plain).filter_map(place).collect();
    let layers = places.iter().map(|(layer, _)| layer.saturating_add(1)).max().unwrap_or(0);
    let names = in_order(places.iter().map(|(_, name)| *name));
    let in_every_layer = places.len() == paths.len() && names.len().checked_mul(layers) == Some(paths.len());
    if in_every_layer { names } else { paths.into_iter().map(str::to_owned).collect() }
}

/// The distinct names, in the order of a layer.
pub(crate) fn in_order<'a>(names: impl Iterator<Item = &'a str>) -> Vec<String> {
    let mut names: Vec<&str> = names.collect::<BTreeSet<_>>().into_iter().collect();
    names.sort_by_key(|name| LINEAR_NAMES.iter().position(|known| known == name).unwrap_or(usize::MAX));
    names.into_iter().map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_place_is_found_below_every_root() {
        for root in ROOTS {
            assert_eq!(place(&format!("{root}.layers.12.mlp.up_proj")), Some((12, "up_proj")));
        }
        assert_eq!(place("model.vision_tower.encoder.layers.0.self_attn.q_proj"), None);
        assert_eq!(place("lm_head"), None);
    }

    #[test]
    fn names_stand_for_paths_only_where_peft_would_select_the_same() {
        let paths = |root: &str, layers: &[usize]| -> Vec<String> {
            let of_layer =
                |layer| ["mlp.up_proj", "self_attn.q_proj"].map(|part| format!("{root}.layers.{layer}.{part}"));
            layers.iter().flat_map(of_layer).collect()
        };
        let targets = |paths: &[String]| peft_targets(paths.iter().map(String::as_str));
        assert_eq!(targets(&paths(ROOT, &[0, 1])), ["q_proj", "up_proj"]);
        for whole in [paths(ROOT, &[0, 2]), paths(ROOT, &[0, 1])[1..].to_vec(), paths(NESTED_ROOT, &[0, 1])] {
            assert_eq!(targets(&whole), whole);
        }
    }
}
