//! Compares the block formats with the reference implementation (`tests/fixtures/make_block_format_fixture.py`).

use super::{Gguf, TensorInfo};
use crate::tensor::Tensor;
use std::path::Path;

fn decode(TensorInfo { shape, encoding, range }: &TensorInfo, file: &[u8]) -> Vec<f32> {
    let mut values = vec![f32::NAN; shape.iter().product()];
    let tensor = Tensor::new(file[range.clone()].to_vec().into(), encoding.clone(), &[values.len()], None);
    tensor.unwrap().decode(0, 0, &mut values);
    values
}

/// Random blocks of every format decode to the same bits as in the reference implementation.
#[test]
fn block_formats_equal_the_reference() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/block-formats.gguf");
    let file = std::fs::read(&path).unwrap();
    let tensors = Gguf::parse(&file, &path).unwrap().tensors;
    let mut formats = Vec::new();
    for (name, stored) in tensors.iter().filter(|(name, _)| !name.ends_with(".f32")) {
        assert_eq!(format!("{:?}", stored.encoding), *name);
        let golden = &tensors[&format!("{name}.f32")];
        assert_eq!(golden.shape, stored.shape);
        let expected = decode(golden, &file);
        let decoded = decode(stored, &file);
        let differs = decoded.iter().zip(&expected).position(|(x, y)| x.to_bits() != y.to_bits());
        assert_eq!(differs, None, "{name}: {:?}", differs.map(|i| (decoded[i], expected[i])));
        formats.push(name.as_str());
    }
    assert_eq!(formats, ["Q2_K", "Q3_K", "Q4_0", "Q4_1", "Q4_K", "Q5_0", "Q5_1", "Q5_K", "Q6_K", "Q8_0"]);
}
