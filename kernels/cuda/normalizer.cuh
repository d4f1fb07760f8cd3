// The denominator of a softmax, for kernels whose blocks each process a row of logits.
#pragma once

#include "common.cuh"

constexpr u32 THREADS = 1024;

// The sum of exponentials so far, relative to the largest logit so far.
struct Normalizer {
    float top = -INFINITY, sum = 0.0f;

    __device__ __forceinline__ void add(const float (&logit)[4], u32 count) {
        float largest = logit[0];
#pragma unroll
        for (u32 i = 1; i < 4; ++i) largest = i < count ? Max()(largest, logit[i]) : largest;
        if (largest > top) {
            sum *= expf(top - largest);
            top = largest;
        }
#pragma unroll
        for (u32 i = 0; i < 4; ++i) sum += i < count ? expf(logit[i] - top) : 0.0f;
    }

    // Combines the values of all threads of the block. Each thread gets the result.
    __device__ __forceinline__ void combine() {
        const float mine = top;
        top = block_max<THREADS>(mine);
        sum = block_sum<THREADS>(sum * expf(mine - top));
    }
};
