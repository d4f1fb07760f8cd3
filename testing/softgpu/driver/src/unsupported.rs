//! Functions that this device does not implement. They return an error, which the program can handle; a missing symbol would stop the
//! loader.

use crate::abi::{CUresult, Error};

macro_rules! unsupported {
    ($($name:ident)*) => { $(
        // Arguments need no declaration: in the C calling convention the caller removes them from the stack.
        #[unsafe(no_mangle)]
        extern "C" fn $name() -> CUresult {
            Error::NotSupported as CUresult
        }
    )* };
}

unsupported! {
    cuCtxCreate_v2 cuCtxCreate_v3 cuCtxCreate_v4 cuCtxDestroy_v2 cuCtxGetLimit cuCtxSetLimit
    cuCtxGetCacheConfig cuCtxSetCacheConfig cuDeviceSetMemPool cuMemPoolCreate cuMemPoolDestroy
    cuMemAllocManaged cuMemAdvise_v2 cuMemPrefetchAsync_v2 cuStreamAttachMemAsync cuMemcpyPeerAsync
    cuLaunchCooperativeKernel cuOccupancyMaxActiveClusters cuOccupancyMaxPotentialClusterSize
    cuStreamBeginCapture_v2 cuStreamEndCapture cuGraphInstantiateWithFlags cuGraphLaunch
    cuGraphUpload cuGraphDestroy cuGraphExecDestroy
    cuImportExternalMemory cuExternalMemoryGetMappedBuffer cuDestroyExternalMemory
    cuModuleLoadFatBinary cuLinkCreate_v2 cuLibraryLoadData
}
