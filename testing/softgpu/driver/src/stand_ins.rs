//! Functions for the emulated cuBLASLt and NCCL libraries, beyond the public driver API. They may be called inside of a host function.

use std::ffi::{CStr, c_char};

use crate::{
    abi::{CUdeviceptr, CUresult, Error, error},
    call,
};

/// Whether the bytes lie within one allocation: 0, or `CUDA_ERROR_ILLEGAL_ADDRESS`.
#[unsafe(no_mangle)]
extern "C" fn softgpu_check_range(address: CUdeviceptr, bytes: usize) -> CUresult {
    call::initialized(|device| device.table.check(address, bytes as u64, 1).map_err(|_| Error::IllegalAddress))
}

/// Reserves device memory that no kernel can access, like the buffers of libraries: 0, or `CUDA_ERROR_OUT_OF_MEMORY`.
#[unsafe(no_mangle)]
extern "C" fn softgpu_withhold(bytes: usize) -> CUresult {
    call::initialized(|device| device.table.withhold(bytes as u64).map_err(|_| Error::OutOfMemory))
}

/// Releases memory reserved by `softgpu_withhold`.
#[unsafe(no_mangle)]
extern "C" fn softgpu_let_go(bytes: usize) -> CUresult {
    call::initialized(|device| {
        device.table.let_go(bytes as u64);
        Ok(())
    })
}

/// Records a fault, as if a kernel had made it.
///
/// # Safety
/// `message` is a string that ends in a zero.
#[unsafe(no_mangle)]
unsafe extern "C" fn softgpu_raise(code: CUresult, message: *const c_char) -> CUresult {
    call::initialized(|device| {
        // SAFETY: the caller's promise.
        let message = unsafe { CStr::from_ptr(message) }.to_string_lossy();
        device.raise(error(code).unwrap_or(Error::Unknown), &message);
        Ok(())
    })
}
