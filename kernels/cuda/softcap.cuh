// The gradient of the softcap, for kernels that compute the gradient of logits.
#pragma once

#include "common.cuh"

// The gradient of a logit, from the gradient `d` of its capped value: d * (1 - tanh^2). A cap of 0 stands for none.
__device__ __forceinline__ float softcap_backward(float d, float capped, float cap) {
    if (cap == 0.0f) return d;
    const float ratio = capped / cap;
    return d * (1.0f - ratio * ratio);
}
