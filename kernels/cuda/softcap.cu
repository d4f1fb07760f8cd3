// The softcap of logits (Gemma 2, 2408.00118), in place: z = cap * tanh(z / cap). Its gradient is in softcap.cuh.
//
// Limited by memory bandwidth: each logit is read once and written once, in f32.
#include "common.cuh"

constexpr u32 THREADS = 1024;

template <u32 N> __device__ __forceinline__ void cap_pack(float *logits, float cap) {
    Pack<N> pack = load<N>(logits);
#pragma unroll
    for (u32 k = 0; k < N; ++k) pack.value[k] = cap * tanhf(pack.value[k] / cap);
    store(logits, pack);
}

// Each thread processes a pack of 16 bytes; the last one processes the elements that are left.
extern "C" __global__ void __launch_bounds__(THREADS) softcap(float *logits, float cap, u64 len) {
    const u64 i = (u64(blockIdx.x) * THREADS + threadIdx.x) * WIDTH<float>;
    if (i + WIDTH<float> <= len) {
        cap_pack<WIDTH<float>>(logits + i, cap);
    } else {
        for (u64 k = i; k < len; ++k) cap_pack<1>(logits + k, cap);
    }
}
