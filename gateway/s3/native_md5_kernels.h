/* The block functions of native_md5.c: MD5, with or without SHA-256. */

#include <stdint.h>
#include <string.h>

#if __BYTE_ORDER__ != __ORDER_LITTLE_ENDIAN__
#error "This module supports only little-endian CPUs. Ostraka uses hashlib without it."
#endif

#ifdef __x86_64__
#include <cpuid.h>
#include <immintrin.h>
#endif

#define BLOCK_BYTES 64
#define INLINE static inline __attribute__((always_inline))
/* Keeps the compiler from reordering a sum, which would lengthen the chain of dependent steps. */
#define EVALUATE_NOW(value) __asm__("" : "+r"(value))

/* The state of one hash. MD5 uses the first four words. */
typedef struct {
    uint32_t words[8];
    uint64_t size_bytes;
    uint8_t tail[BLOCK_BYTES]; /* the last size_bytes % BLOCK_BYTES bytes */
} Hash;

/* Adds `blocks` blocks at `data` to the state of one hash. */
typedef void Kernel(uint32_t *state, const uint8_t *data, size_t blocks);

/* MD5 */

static const Hash MD5_START = {.words = {0x67452301, 0xefcdab89, 0x98badcfe, 0x10325476}};
static const uint32_t MD5_CONSTANTS[64] = {
    0xd76aa478, 0xe8c7b756, 0x242070db, 0xc1bdceee, 0xf57c0faf, 0x4787c62a, 0xa8304613, 0xfd469501,
    0x698098d8, 0x8b44f7af, 0xffff5bb1, 0x895cd7be, 0x6b901122, 0xfd987193, 0xa679438e, 0x49b40821,
    0xf61e2562, 0xc040b340, 0x265e5a51, 0xe9b6c7aa, 0xd62f105d, 0x02441453, 0xd8a1e681, 0xe7d3fbc8,
    0x21e1cde6, 0xc33707d6, 0xf4d50d87, 0x455a14ed, 0xa9e3e905, 0xfcefa3f8, 0x676f02d9, 0x8d2a4c8a,
    0xfffa3942, 0x8771f681, 0x6d9d6122, 0xfde5380c, 0xa4beea44, 0x4bdecfa9, 0xf6bb4b60, 0xbebfbc70,
    0x289b7ec6, 0xeaa127fa, 0xd4ef3085, 0x04881d05, 0xd9d4d039, 0xe6db99e5, 0x1fa27cf8, 0xc4ac5665,
    0xf4292244, 0x432aff97, 0xab9423a7, 0xfc93a039, 0x655b59c3, 0x8f0ccc92, 0xffeff47d, 0x85845dd1,
    0x6fa87e4f, 0xfe2ce6e0, 0xa3014314, 0x4e0811a1, 0xf7537e82, 0xbd3af235, 0x2ad7d2bb, 0xeb86d391,
};
static const int MD5_ROTATIONS[4][4] = {
    {7, 12, 17, 22}, {5, 9, 14, 20}, {4, 11, 16, 23}, {6, 10, 15, 21},
};

/* Runs one of the 64 steps. Only `b` comes from the previous step, so it is used last. */
INLINE void md5_step(uint32_t v[4], const uint8_t *block, int step)
{
    const int round = step / 16, rotation = MD5_ROTATIONS[round][step % 4];
    const int position[4] = {step, 5 * step + 1, 3 * step + 5, 7 * step};
    uint32_t a = v[-step & 3], b = v[(1 - step) & 3], c = v[(2 - step) & 3], d = v[(3 - step) & 3];
    uint32_t word;

    memcpy(&word, block + 4 * (position[round] % 16), 4);
    a += word + MD5_CONSTANTS[step];
    if (round == 1)
        a += c & ~d; /* the two halves of G have no bits in common, so they can be added */
    EVALUATE_NOW(a);
    if (round == 0) {
        a += d ^ (b & (c ^ d));
    } else if (round == 1) {
        a += b & d;
    } else if (round == 2) {
        c ^= d;
        EVALUATE_NOW(c);
        a += b ^ c;
    } else {
        a += c ^ (b | ~d);
    }
    v[-step & 3] = b + (a << rotation | a >> (32 - rotation));
}

#define REPEAT_4(F, n) F(n) F(n + 1) F(n + 2) F(n + 3)
#define REPEAT_16(F) REPEAT_4(F, 0) REPEAT_4(F, 4) REPEAT_4(F, 8) REPEAT_4(F, 12)

/* Runs four of the 64 steps. */
INLINE void md5_steps(uint32_t v[4], const uint8_t *block, int group)
{
#define STEP(step) md5_step(v, block, step);
    REPEAT_4(STEP, 4 * group)
#undef STEP
}

/* Adds the state before a block to the state after it, and stores the sum in both places. */
INLINE void md5_end_block(uint32_t v[4], volatile uint32_t *state)
{
#define WORD(i) state[i] = v[i] += state[i];
    REPEAT_4(WORD, 0)
#undef WORD
}

static void md5_blocks(uint32_t *state, const uint8_t *data, size_t blocks)
{
    uint32_t v[4] = {state[0], state[1], state[2], state[3]};

    for (; blocks; blocks--, data += BLOCK_BYTES) {
#define GROUP(group) md5_steps(v, data, group);
        REPEAT_16(GROUP)
#undef GROUP
        md5_end_block(v, state);
    }
}

/* SHA-256 */

static const Hash SHA256_START = {
    .words = {0x6a09e667, 0xbb67ae85, 0x3c6ef372, 0xa54ff53a,
              0x510e527f, 0x9b05688c, 0x1f83d9ab, 0x5be0cd19},
};

/* These stay nullptr if the CPU has no SHA extensions. */
static Kernel *sha256_blocks;
static void (*both_blocks)(uint32_t *md5, uint32_t *sha256, const uint8_t *data, size_t blocks);

#ifdef __x86_64__
#define WITH_SHA __attribute__((target("sha,sse4.1,bmi")))

alignas(16) static const uint32_t SHA256_CONSTANTS[64] = {
    0x428a2f98, 0x71374491, 0xb5c0fbcf, 0xe9b5dba5, 0x3956c25b, 0x59f111f1, 0x923f82a4, 0xab1c5ed5,
    0xd807aa98, 0x12835b01, 0x243185be, 0x550c7dc3, 0x72be5d74, 0x80deb1fe, 0x9bdc06a7, 0xc19bf174,
    0xe49b69c1, 0xefbe4786, 0x0fc19dc6, 0x240ca1cc, 0x2de92c6f, 0x4a7484aa, 0x5cb0a9dc, 0x76f988da,
    0x983e5152, 0xa831c66d, 0xb00327c8, 0xbf597fc7, 0xc6e00bf3, 0xd5a79147, 0x06ca6351, 0x14292967,
    0x27b70a85, 0x2e1b2138, 0x4d2c6dfc, 0x53380d13, 0x650a7354, 0x766a0abb, 0x81c2c92e, 0x92722c85,
    0xa2bfe8a1, 0xa81a664b, 0xc24b8b70, 0xc76c51a3, 0xd192e819, 0xd6990624, 0xf40e3585, 0x106aa070,
    0x19a4c116, 0x1e376c08, 0x2748774c, 0x34b0bcb5, 0x391c0cb3, 0x4ed8aa4a, 0x5b9cca4f, 0x682e6ff3,
    0x748f82ee, 0x78a5636f, 0x84c87814, 0x8cc70208, 0x90befffa, 0xa4506ceb, 0xbef9a3f7, 0xc67178f2,
};

/* The state in the order that the SHA instructions use, and the last 16 words of the schedule. */
typedef struct {
    __m128i abef, cdgh, schedule[4];
} Sha256Registers;

WITH_SHA INLINE void sha256_load(Sha256Registers *r, const uint32_t *w)
{
    r->abef = _mm_set_epi32(w[0], w[1], w[4], w[5]);
    r->cdgh = _mm_set_epi32(w[2], w[3], w[6], w[7]);
}

WITH_SHA INLINE void sha256_store(const Sha256Registers *r, uint32_t *w)
{
    _mm_storeu_si128((__m128i *)w, _mm_shuffle_epi32(_mm_unpackhi_epi64(r->cdgh, r->abef), 0x1b));
    _mm_storeu_si128((__m128i *)w + 1,
                     _mm_shuffle_epi32(_mm_unpacklo_epi64(r->cdgh, r->abef), 0x1b));
}

/* Runs four of the 64 rounds. */
WITH_SHA INLINE void sha256_rounds(Sha256Registers *r, const uint8_t *block, int group)
{
    const __m128i big_endian = _mm_set_epi64x(0x0c0d0e0f08090a0b, 0x0405060700010203);
    __m128i *w = r->schedule, next;

    if (group < 4) {
        next = _mm_shuffle_epi8(_mm_loadu_si128((const __m128i *)block + group), big_endian);
    } else {
        next = _mm_sha256msg1_epu32(w[group % 4], w[(group + 1) % 4]);
        next = _mm_add_epi32(next, _mm_alignr_epi8(w[(group + 3) % 4], w[(group + 2) % 4], 4));
        next = _mm_sha256msg2_epu32(next, w[(group + 3) % 4]);
    }
    w[group % 4] = next;
    next = _mm_add_epi32(next, _mm_load_si128((const __m128i *)SHA256_CONSTANTS + group));
    r->cdgh = _mm_sha256rnds2_epu32(r->cdgh, r->abef, next);
    r->abef = _mm_sha256rnds2_epu32(r->abef, r->cdgh, _mm_shuffle_epi32(next, 0x0e));
}

WITH_SHA INLINE void sha256_end_block(Sha256Registers *r, const Sha256Registers *before)
{
    r->abef = _mm_add_epi32(r->abef, before->abef);
    r->cdgh = _mm_add_epi32(r->cdgh, before->cdgh);
}

WITH_SHA static void sha256_blocks_x86(uint32_t *state, const uint8_t *data, size_t blocks)
{
    Sha256Registers r = {0};

    sha256_load(&r, state);
    for (; blocks; blocks--, data += BLOCK_BYTES) {
        const Sha256Registers before = r;
#define GROUP(group) sha256_rounds(&r, data, group);
        REPEAT_16(GROUP)
#undef GROUP
        sha256_end_block(&r, &before);
    }
    sha256_store(&r, state);
}

/* Alternates between the hashes so often that the CPU always sees independent instructions. */
WITH_SHA static void both_blocks_x86(uint32_t *md5, uint32_t *sha256, const uint8_t *data,
                                     size_t blocks)
{
    uint32_t v[4] = {md5[0], md5[1], md5[2], md5[3]};
    Sha256Registers r = {0};

    sha256_load(&r, sha256);
    for (; blocks; blocks--, data += BLOCK_BYTES) {
        const Sha256Registers before = r;
#define GROUP(group)                \
    sha256_rounds(&r, data, group); \
    md5_steps(v, data, group);
        REPEAT_16(GROUP)
#undef GROUP
        md5_end_block(v, md5);
        sha256_end_block(&r, &before);
    }
    sha256_store(&r, sha256);
}

static void select_sha256_kernels(void)
{
    unsigned a, b, c, d;

    if (!__get_cpuid(1, &a, &b, &c, &d) || !(c & bit_SSE4_1))
        return;
    if (!__get_cpuid_count(7, 0, &a, &b, &c, &d) || !(b & bit_SHA) || !(b & bit_BMI))
        return;
    sha256_blocks = sha256_blocks_x86;
    both_blocks = both_blocks_x86;
}
#else
static void select_sha256_kernels(void) {}
#endif
