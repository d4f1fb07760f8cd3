// Distances of a chunk of rows of logits, and their gradients. Each of the last four kernels has a block for each row.
//
//     subtract        out = x - y                            reads 2 values an element, writes 1
//     invert_norms    out[v] = 1 / |W[v]|                    reads the head once
//     mean_square     of differences of logits               reads a row once (with a cap two), writes the gradient
//     kl_divergence   KL(reference || model)                 reads both rows twice, writes the gradient
//     emd_residuals   (softmax - one_hot(target)) / |W[v]|   reads a row twice and the norms once, writes a row
//     emd             mean cost of the tokens                reads a row 3 times, costs and norms twice, writes the gradient
//
// Rows are read again after each sum over them: two rows do not fit into shared memory. A gradient may overwrite one of
// the rows that it is computed from. Products whose difference must be 0 if they are equal are not fused with it.
// With a `cap`, the logits are capped already, and gradients are those of the logits before the cap.

#include "normalizer.cuh"
#include "quads.cuh"
#include "softcap.cuh"
#include "team.cuh"

template <typename T> __device__ __forceinline__ void subtract(const T *x, const T *y, T *out, u64 len) {
    const u64 i = u64(blockIdx.x) * TEAM_THREADS + threadIdx.x;
    if (i < len) out[i] = narrow<T>(widen(x[i]) - widen(y[i]));
}

// Each team processes one row.
template <typename T>
__device__ __forceinline__ void invert_norms(const T *weight, float *out, u32 rows, u32 cols, float least, u32 bits) {
    const Team team(bits);
    const u32 row = blockIdx.x * team.in_block + team.index;
    const Operand<const T> from(weight, rows, cols);
    float squares = 0.0f;
    for (u32 i = 4 * team.lane; i < cols; i += 4 * team.size) {
        const float4 q = from.quad(row, i);
        squares += q.x * q.x + q.y * q.y + q.z * q.z + q.w * q.w;
    }
    squares = team.sum(squares);
    if (row < rows && team.lane == 0) out[row] = 1.0f / fmaxf(sqrtf(squares), least);
}

// The probabilities of the block's row. All threads must construct it.
struct Softmax {
    const float *row;
    Normalizer normalizer;
    float factor;

    __device__ __forceinline__ Softmax(const float *logits, u32 vocab) : row(logits + u64(blockIdx.x) * vocab) {
        const Operand<const float> from(logits, gridDim.x, vocab);
        for (u32 i = 4 * threadIdx.x; i < vocab; i += 4 * THREADS) {
            const float4 q = from.quad(blockIdx.x, i);
            normalizer.add({q.x, q.y, q.z, q.w}, min(vocab - i, 4u));
        }
        normalizer.combine();
        factor = 1.0f / normalizer.sum;
    }

    __device__ __forceinline__ float shifted(u32 i) const { return row[i] - normalizer.top; }
    __device__ __forceinline__ float probability(u32 i) const { return __fmul_rn(expf(shifted(i)), factor); }
};

// Without a cap, `values` are the differences, and `reference` is not read.
template <typename T>
__device__ __forceinline__ void mean_square(const float *values, const float *reference, float *out, T *d_values,
                                            u32 vocab, float cap) {
    const u64 first = u64(blockIdx.x) * vocab;
    const float factor = 2.0f / vocab;
    float squares = 0.0f;
    for (u32 i = threadIdx.x; i < vocab; i += THREADS) {
        const float value = values[first + i];
        const float difference = cap == 0.0f ? value : value - reference[first + i];
        squares += difference * difference;
        d_values[first + i] = narrow<T>(softcap_backward(difference * factor, value, cap));
    }
    squares = block_sum<THREADS>(squares);
    if (threadIdx.x == 0) out[blockIdx.x] = squares / vocab;
}

template <typename T>
__device__ __forceinline__ void kl_divergence(const float *logits, const float *reference, float *out, T *d_logits,
                                              u32 vocab, float cap) {
    const Softmax q(logits, vocab), p(reference, vocab);
    float weighted = 0.0f;
    for (u32 i = threadIdx.x; i < vocab; i += THREADS) {
        const float probability = p.probability(i);
        weighted += probability * (p.shifted(i) - q.shifted(i));
        const float d = q.probability(i) - probability;
        d_logits[u64(blockIdx.x) * vocab + i] = narrow<T>(softcap_backward(d, q.row[i], cap));
    }
    weighted = block_sum<THREADS>(weighted);
    if (threadIdx.x == 0) out[blockIdx.x] = weighted + logf(q.normalizer.sum / p.normalizer.sum);
}

template <typename T>
__device__ __forceinline__ void emd_residuals(const float *logits, const float *inverse_norms, const u32 *targets,
                                              T *out, u32 vocab) {
    const u32 target = targets[blockIdx.x];
    const u64 first = u64(blockIdx.x) * vocab;
    const Softmax q(logits, vocab);
    // Subtracting 1 from the target's probability would leave few digits when the model is certain.
    float others = 0.0f;
    for (u32 i = threadIdx.x; i < vocab; i += THREADS) {
        if (i == target) continue;
        const float probability = q.probability(i);
        others += probability;
        out[first + i] = narrow<T>(probability * inverse_norms[i]);
    }
    others = block_sum<THREADS>(others);
    if (threadIdx.x == 0) out[first + target] = narrow<T>(-others * inverse_norms[target]);
}

// `projections` are the products of the head's rows with a direction: with the target's row if `exact`, else with the
// sum of the rows weighted by `emd_residuals`.
template <typename T>
__device__ __forceinline__ void emd(const float *logits, const float *projections, const float *inverse_norms,
                                    const u32 *targets, float *out, T *d_logits, u32 vocab, u32 exact, float cap) {
    const u32 target = targets[blockIdx.x];
    const u64 first = u64(blockIdx.x) * vocab;
    const float scale = exact ? -inverse_norms[target] : 1.0f;
    const auto cost = [&](u32 i) { return __fmul_rn(projections[first + i], inverse_norms[i]); };
    const float of_target = cost(target);
    const Softmax q(logits, vocab);
    float mean = 0.0f;
    for (u32 i = threadIdx.x; i < vocab; i += THREADS) mean += q.probability(i) * (cost(i) - of_target);
    mean = block_sum<THREADS>(mean);
    if (threadIdx.x == 0) out[blockIdx.x] = (exact ? scale : 0.5f) * mean;
    for (u32 i = threadIdx.x; i < vocab; i += THREADS) {
        const float d = scale * q.probability(i) * (cost(i) - of_target - mean);
        d_logits[first + i] = narrow<T>(softcap_backward(d, q.row[i], cap));
    }
}

#define KERNELS(T, SUFFIX)                                                                                            \
    extern "C" __global__ void __launch_bounds__(TEAM_THREADS) subtract##SUFFIX(                                      \
        const T *x, const T *y, T *out, u64 len) {                                                                    \
        subtract(x, y, out, len);                                                                                     \
    }                                                                                                                 \
    extern "C" __global__ void __launch_bounds__(TEAM_THREADS) invert_norms##SUFFIX(                                  \
        const T *weight, float *out, u32 rows, u32 cols, float least, u32 bits) {                                     \
        invert_norms(weight, out, rows, cols, least, bits);                                                           \
    }                                                                                                                 \
    extern "C" __global__ void __launch_bounds__(THREADS) mean_square##SUFFIX(                                        \
        const float *values, const float *reference, float *out, T *d_values, u32 vocab, float cap) {                 \
        mean_square(values, reference, out, d_values, vocab, cap);                                                    \
    }                                                                                                                 \
    extern "C" __global__ void __launch_bounds__(THREADS) kl_divergence##SUFFIX(                                      \
        const float *logits, const float *reference, float *out, T *d_logits, u32 vocab, float cap) {                 \
        kl_divergence(logits, reference, out, d_logits, vocab, cap);                                                  \
    }                                                                                                                 \
    extern "C" __global__ void __launch_bounds__(THREADS) emd_residuals##SUFFIX(                                      \
        const float *logits, const float *inverse_norms, const u32 *targets, T *out, u32 vocab) {                     \
        emd_residuals(logits, inverse_norms, targets, out, vocab);                                                    \
    }                                                                                                                 \
    extern "C" __global__ void __launch_bounds__(THREADS) emd##SUFFIX(                                                \
        const float *logits, const float *projections, const float *inverse_norms, const u32 *targets, float *out,    \
        T *d_logits, u32 vocab, u32 exact, float cap) {                                                               \
        emd(logits, projections, inverse_norms, targets, out, d_logits, vocab, exact, cap);                           \
    }

FOR_EACH_STORAGE(KERNELS)
