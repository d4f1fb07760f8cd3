//! Functions that this library does not implement. They return an error, which the program can handle; a missing symbol would stop the
//! loader.

use crate::abi::{Failure, Outcome, failed};

macro_rules! unsupported {
    ($($name:ident)*) => { $(
        // Arguments need no declaration: in the C calling convention the caller removes them from the stack.
        #[unsafe(no_mangle)]
        extern "C" fn $name() -> Outcome {
            failed(Failure::InvalidUsage, concat!(stringify!($name), " is not there")) as Outcome
        }
    )* };
}

unsupported! {
    ncclCommInitAll ncclCommSplit ncclCommShrink ncclReduce ncclReduceScatter ncclSend ncclRecv
    ncclRedOpCreatePreMulSum ncclRedOpDestroy ncclCommRegister ncclCommDeregister
}
