// Cross-entropy of a chunk of rows of logits, and its gradient.
//
//     out[n]      = sign * (log(sum_i exp(l[n, i])) - l[n, target[n]])          a loss, or (sign -1) a log-probability
//     d_logits[n] = softmax(l[n]) - one_hot(target[n])                          optional; may overwrite the logits
//
// With a `cap`, the logits are capped already, and the gradient is that of the logits before the cap.
//
// The least memory traffic: logits are read once in f32, and the gradient is written once in the storage type. There
// are a few FLOPs and two exponentials an element. The gradient needs the logits again after their sum is known. Shared
// memory keeps as many as fit (40 thousand on compute capability 8.0, 57 thousand on 9.0); the rest of a longer row is
// read again.
//
// Each block processes one row. The maximum and the sum of exponentials are computed in one pass: the sum is rescaled
// when the maximum grows (Milakov and Gimelshein, 1805.02867).

#include "normalizer.cuh"
#include "quads.cuh"
#include "softcap.cuh"

// The first `kept` logits of a row. head.rs chooses `kept`, a multiple of 4. Each thread only reads what it wrote.
extern __shared__ float4 kept_logits[];

template <typename T>
__device__ __forceinline__ void cross_entropy(const float *logits, const u32 *targets, float *out, T *d_logits,
                                              u32 vocab, float sign, u32 kept, float cap) {
    const u32 row = blockIdx.x, target = targets[row];
    const Operand<const float> from(logits, gridDim.x, vocab);
    const float target_logit = logits[u64(row) * vocab + target];
    Normalizer normalizer;
    for (u32 i = 4 * threadIdx.x; i < vocab; i += 4 * THREADS) {
        const float4 q = from.quad(row, i);
        if (i < kept) kept_logits[i / 4] = q;
        normalizer.add({q.x, q.y, q.z, q.w}, min(vocab - i, 4u));
    }
    normalizer.combine();
    const float top = normalizer.top;
    if (threadIdx.x == 0) {
        // A small loss is the difference of large numbers, so it is computed in f64 and rounded once.
        out[row] = sign * float(double(top) - double(target_logit) + double(logf(normalizer.sum)));
    }
    if (d_logits == nullptr) return;
    const Operand<T> to(d_logits, gridDim.x, vocab);
    const float factor = 1.0f / normalizer.sum;
    for (u32 i = 4 * threadIdx.x; i < vocab; i += 4 * THREADS) {
        const float4 q = i < kept ? kept_logits[i / 4] : from.quad(row, i);
        const float logit[4] = {q.x, q.y, q.z, q.w};
        float d[4];
#pragma unroll
        for (u32 j = 0; j < 4; ++j) d[j] = expf(logit[j] - top) * factor - (i + j == target ? 1.0f : 0.0f);
#pragma unroll
        for (u32 j = 0; j < 4; ++j) d[j] = softcap_backward(d[j], logit[j], cap);
        to.put(row, i, make_float4(d[0], d[1], d[2], d[3]));
    }
}

#define CROSS_ENTROPY(T, SUFFIX)                                                                                       \
    extern "C" __global__ void __launch_bounds__(THREADS) cross_entropy##SUFFIX(                                       \
        const float *logits, const u32 *targets, float *out, T *d_logits, u32 vocab, float sign, u32 kept,             \
        float cap) {                                                                                                   \
        cross_entropy(logits, targets, out, d_logits, vocab, sign, kept, cap);                                         \
    }

FOR_EACH_STORAGE(CROSS_ENTROPY)
