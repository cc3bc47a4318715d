/* Adds up the leaves of a tree ensemble, in the order of its trees (docs/internals/tree-kernel.md).
 *
 * `walk` follows each row from the root to its leaf. `sweep` (sweep.h) applies each split to a block
 * of rows, with one bit for each. Both give the same bits.
 *
 * Nothing here checks an index: layout.py has checked them all. No value of a row can lead outside
 * an array. There is no global state, so threads may share an ensemble.
 */
#include <math.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>

#define INLINE static inline __attribute__((always_inline))
#define UNROLL _Pragma("GCC unroll 16")
/* Hides a value from the optimiser, which would turn arithmetic on it into a branch, or into vector
 * code that loads one element at a time. */
#define OPAQUE(value) __asm__("" : "+r"(value))

/* A number as an integer of the same order. A missing value is below or above all numbers. */
typedef uint64_t Key;
#define MISSING_LOW ((Key)0)
#define MISSING_HIGH (~(Key)0)

/* layout.py explains these three. */
typedef struct { Key threshold; uint32_t input, is_set; int32_t child[2]; } Node;
typedef struct { uint32_t low, high, slot; } Split;
typedef struct {
    const Node *nodes;
    const Split *splits;
    const Key *cuts;
    const void *values;
    const uint32_t *features, *column_starts, *set_starts, *set_cuts, *tree_starts, *group_starts;
    int64_t columns, sets, groups, leaf_size, leaves_max, rounds_inputs, adds_doubles, is_symmetric;
} Ensemble;

/* The steps are in bytes, and cells need not be aligned. */
typedef struct { const char *cells; int64_t rows, row_step, column_step, has_doubles; } Table;

INLINE Key key_of(double value) {
    const uint64_t sign = (uint64_t)1 << 63, infinity = (uint64_t)0x7ff << 52;
    uint64_t bits;
    memcpy(&bits, &value, sizeof bits);
    uint64_t size = bits & ~sign, negative = -(bits >> 63);
    return (sign + ((size ^ negative) - negative)) & (((infinity - size) >> 63) - 1); /* no branch */
}

INLINE double double_at(const char *cell) { double value; memcpy(&value, cell, sizeof value); return value; }
INLINE float float_at(const char *cell) { float value; memcpy(&value, cell, sizeof value); return value; }

INLINE void read_keys(const Ensemble *e, const Table *table, int64_t column, int64_t first, int64_t count, Key *keys) {
    const int64_t step = table->row_step;
    const char *cell = table->cells + e->features[column] * table->column_step + first * step;
    if (!table->has_doubles)
        for (int64_t r = 0; r < count; r++) keys[r] = key_of(float_at(cell + r * step));
    else if (e->rounds_inputs)
        for (int64_t r = 0; r < count; r++) keys[r] = key_of((float)double_at(cell + r * step));
    else
        for (int64_t r = 0; r < count; r++) keys[r] = key_of(double_at(cell + r * step));
}

/* Tree t has one leaf more than splits, so its leaves start at tree_starts[t] + t. */
INLINE int64_t first_leaf(const Ensemble *e, int64_t tree) { return e->tree_starts[tree] + tree; }

/* -- walk ------------------------------------------------------------------------------------- */

enum { LANES = 256, WALK_ROWS = 2048, WALK_KEYS = 1 << 16 };

/* A row on its way through a tree. Its keys start below WALK_KEYS. */
typedef struct { int32_t node; uint16_t keys, lane; } Walker;

static int exceeds_odd(const Ensemble *e, uint64_t set, Key key) {
    const uint32_t *cuts = e->set_cuts + e->set_starts[set];
    uint32_t below = 0, count = e->set_starts[set + 1] - e->set_starts[set];
    while (count) {
        uint32_t half = count / 2, is_above = key > e->cuts[cuts[below + half]];
        below += is_above ? half + 1 : 0;
        count = is_above ? count - half - 1 : half;
    }
    return below & 1;
}

/* All walkers take a step in turn, so that their cache misses overlap. No branch depends on a row. */
static void descend(const Ensemble *e, const Key *keys, Walker *walkers, size_t count, int32_t *leaves) {
    const Node *nodes = e->nodes;
    for (Walker *others = walkers + LANES; count;) {
        Walker *end = others;
        for (const Walker *walker = walkers; walker < walkers + count; walker++) {
            const Node *node = nodes + walker->node;
            const Key key = keys[walker->keys + node->input];
            size_t is_right = key > node->threshold;
            if (__builtin_expect(node->is_set, 0)) is_right = key == MISSING_HIGH || exceeds_odd(e, node->threshold, key);
            OPAQUE(is_right);
            const uint32_t child = node->child[is_right];
            *end = *walker;
            end->node = child;
            leaves[walker->lane] = ~child;
            end += ~child >> 31;
        }
        Walker *spent = walkers;
        walkers = others;
        others = spent;
        count = end - walkers;
    }
}

#define ADD_WALKED(T)                                                                                     \
    INLINE void add_walked_##T(const T *values, const int32_t *leaves, int64_t trees, int64_t rows,       \
                               int64_t size, T *scores, int64_t step) {                                   \
        for (int64_t d = 0; d < size; d++)                                                                \
            for (int64_t r = 0; r < rows; r++) {                                                          \
                T sum = scores[r * step + d];                                                             \
                for (int64_t t = 0; t < trees; t++) sum += values[leaves[t * rows + r] * size + d];       \
                scores[r * step + d] = sum;                                                               \
            }                                                                                             \
    }
ADD_WALKED(float)
ADD_WALKED(double)

/* Some rows through some trees, at most LANES pairs. `at`: the first row's first score. */
static void walk_trees(const Ensemble *e, const Key *keys, int64_t count, int64_t tree, int64_t trees, void *scores,
                       int64_t at) {
    const int64_t size = e->leaf_size, step = e->groups * size;
    Walker walkers[2 * LANES];
    int32_t leaves[LANES];
    size_t active = 0;
    for (int64_t t = 0; t < trees; t++) {
        const uint32_t root = e->tree_starts[tree + t], has_splits = root < e->tree_starts[tree + t + 1];
        for (int64_t r = 0; r < count; r++) {
            leaves[t * count + r] = first_leaf(e, tree + t);
            walkers[active] = (Walker){root, r * 2 * e->columns, t * count + r};
            active += has_splits;
        }
    }
    descend(e, keys, walkers, active, leaves);
    if (e->adds_doubles) add_walked_double(e->values, leaves, trees, count, size, (double *)scores + at, step);
    else add_walked_float(e->values, leaves, trees, count, size, (float *)scores + at, step);
}

INLINE int64_t least(int64_t a, int64_t b) { return a < b ? a : b; }

/* Adds to `scores`, which has a row for each of the table. Returns -1 if memory ran out. */
int walk(const Ensemble *e, const Table *table, void *scores) {
    const int64_t width = 2 * e->columns, block = least(least(table->rows, WALK_ROWS), WALK_KEYS / (width + 1) + 1);
    Key *column = malloc(((width + 1) * block + 1) * sizeof(Key));
    if (!column) return -1;
    Key *keys = column + block;
    for (int64_t first = 0; first < table->rows; first += block) {
        const int64_t count = least(block, table->rows - first), together = count < LANES ? LANES / count : 1;
        for (int64_t c = 0; c < e->columns; c++) {
            read_keys(e, table, c, first, count, column);
            for (int64_t r = 0; r < count; r++) {
                keys[r * width + 2 * c] = column[r];
                keys[r * width + 2 * c + 1] = column[r] == MISSING_LOW ? MISSING_HIGH : column[r];
            }
        }
        for (int64_t g = 0; g < e->groups; g++)
            for (int64_t t = e->group_starts[g], end = e->group_starts[g + 1]; t < end; t += together)
                for (int64_t r = 0; r < count; r += LANES)
                    walk_trees(e, keys + r * width, least(LANES, count - r), t, least(together, end - t), scores,
                               ((first + r) * e->groups + g) * e->leaf_size);
    }
    free(column);
    return 0;
}

/* -- sweep, once for each width of vector ----------------------------------------------------- */

#if defined(__x86_64__)
#define NAMED(name) name##_avx512
#define TARGET __attribute__((target("avx512f,avx512bw,avx512dq,avx512vl")))
#define BYTES 64
#include "sweep.h"
#define NAMED(name) name##_avx2
#define TARGET __attribute__((target("avx2")))
#define BYTES 32
#include "sweep.h"
#define NAMED(name) name##_sse2
#elif defined(__aarch64__)
#define NAMED(name) name##_neon
#else
#define NAMED(name) name##_plain
#endif
#define TARGET
#define BYTES 16
#include "sweep.h"

/* Those that this CPU can run, best first. */
const char *variants(void) {
#if defined(__x86_64__)
    __builtin_cpu_init();
    if (!__builtin_cpu_supports("avx2")) return "sse2";
    int has_avx512 = __builtin_cpu_supports("avx512f") && __builtin_cpu_supports("avx512bw") &&
                     __builtin_cpu_supports("avx512dq") && __builtin_cpu_supports("avx512vl");
    return has_avx512 ? "avx512 avx2 sse2" : "avx2 sse2";
#elif defined(__aarch64__)
    return "neon";
#else
    return "plain";
#endif
}

/* In place. The boosters' links use the C library's function, whose last bit differs from numpy's. */
void exp_float32(float *values, int64_t count) { for (int64_t i = 0; i < count; i++) values[i] = expf(values[i]); }
void exp_float64(double *values, int64_t count) { for (int64_t i = 0; i < count; i++) values[i] = exp(values[i]); }
