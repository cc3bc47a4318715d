/* The sweep for vectors of BYTES bytes. kernel.c includes this once for each width.
 *
 * A bitmap is one vector, with a bit for each row of a block. Row r is bit r / WORDS of word
 * r % WORDS: then transposing sixteen bitmaps gives a number for each row, in the order of the rows.
 */
#define Bitmap NAMED(Bitmap)
#define WORDS (BYTES / 2)
#define BLOCK (BYTES * 8)
#define TREES 8 /* whose leaves are added in one pass over the scores */
#define SEARCHES 8 /* side by side */

typedef uint16_t Bitmap __attribute__((vector_size(BYTES), may_alias));

/* For each cut of a column, the rows that exceed it. The first stands for all rows. */
TARGET static __attribute__((noinline)) void NAMED(compare)(const Key *keys, int64_t count, const Key *cuts, size_t cut_count, Bitmap *above) {
    uint32_t highest[BLOCK];
    for (int64_t r = 0; r < count; r += SEARCHES) {
        const Key *at[SEARCHES];
        UNROLL for (int k = 0; k < SEARCHES; k++) at[k] = cuts + 1; /* MISSING_LOW, which all numbers exceed */
        for (size_t rest = cut_count - 1, half; (half = rest / 2); rest -= half)
            UNROLL for (int k = 0; k < SEARCHES; k++) {
                size_t is_above = -(size_t)(at[k][half] < keys[r + k]);
                OPAQUE(is_above);
                at[k] += half & is_above;
            }
        UNROLL for (int k = 0; k < SEARCHES; k++) highest[r + k] = at[k] - cuts - (keys[r + k] == MISSING_LOW);
    }
    memset(above, 0, cut_count * BYTES);
    for (size_t r = 0; r < (size_t)count; r++) ((uint16_t *)(above + highest[r]))[r % WORDS] |= 1 << (r / WORDS);
    Bitmap rows = {0};
    for (size_t cut = cut_count; cut--;) above[cut] = rows |= above[cut];
}

/* Each word of eight bitmaps holds two matrices of 8 by 8 bits. */
TARGET INLINE void NAMED(transpose)(Bitmap *bits) {
    const uint16_t masks[] = {0, 0x5555, 0x3333, 0, 0x0f0f};
    UNROLL for (int shift = 1; shift < 8; shift *= 2)
        UNROLL for (int b = 0; b < 8; b++)
            if (!(b & shift)) {
                Bitmap swapped = ((bits[b] >> shift) ^ bits[b + shift]) & masks[shift];
                bits[b + shift] ^= swapped;
                bits[b] ^= swapped << shift;
            }
}

/* `slots`: the rows in each leaf. Finds the three lowest bits of each row's leaf number, and merges
 * every eight leaves into one slot. Returns how many slots are left. */
TARGET INLINE size_t NAMED(merge_slots)(Bitmap *slots, size_t count, Bitmap *bits) {
    Bitmap ones = {0}, twos = {0}, fours = {0};
    UNROLL for (int k = 0; k < 7; k++) slots[count + k] = (Bitmap){0};
    for (size_t at = 0; at < count; at += 8) {
        const Bitmap *s = slots + at, s23 = s[2] | s[3], s67 = s[6] | s[7], s4567 = s[4] | s[5] | s67;
        ones |= s[1] | s[3] | s[5] | s[7];
        twos |= s23 | s67;
        fours |= s4567;
        slots[at / 8] = s[0] | s[1] | s23 | s4567;
    }
    bits[0] = ones;
    bits[1] = twos;
    bits[2] = fours;
    return (count + 7) / 8;
}

/* The bits of each row's leaf number, in any tree. */
TARGET INLINE void NAMED(split_rows)(const Split *splits, size_t count, const Bitmap *above, Bitmap *slots, Bitmap *bits) {
    slots[0] = ~(Bitmap){0};
    _Pragma("GCC unroll 2") for (size_t at = 0; at < count; at++) {
        const Split split = splits[at];
        const Bitmap rows = slots[split.slot], left = rows & (above[split.low] ^ above[split.high]);
        slots[split.slot] = left;
        slots[at + 1] = rows ^ left;
    }
    size_t rest = count + 1;
    UNROLL for (int b = 0; b < 18; b += 3)
        if (rest > 1) rest = NAMED(merge_slots)(slots, rest, bits + b);
        else bits[b] = bits[b + 1] = bits[b + 2] = (Bitmap){0};
}

/* The same, in a full tree whose splits of one level are equal: each level gives one bit. */
TARGET INLINE void NAMED(split_levels)(const Split *splits, size_t count, const Bitmap *above, Bitmap *bits) {
    UNROLL for (int level = 0; level < 16; level++) {
        const size_t first = ((size_t)1 << level) - 1;
        if (2 * first < count) bits[level] = ~(above[splits[first].low] ^ above[splits[first].high]);
        else bits[level] = (Bitmap){0};
    }
}

/* Writes the number of each row's leaf. */
TARGET INLINE void NAMED(sweep_tree)(const Ensemble *e, int64_t tree, const Bitmap *above, Bitmap *slots, Bitmap *leaves) {
    const Split *splits = e->splits + e->tree_starts[tree];
    const size_t count = e->tree_starts[tree + 1] - e->tree_starts[tree];
    Bitmap bits[18];
    if (e->is_symmetric) NAMED(split_levels)(splits, count, above, bits);
    else NAMED(split_rows)(splits, count, above, slots, bits);
    NAMED(transpose)(bits);
    if (count >= 256) NAMED(transpose)(bits + 8);
    UNROLL for (int b = 0; b < 8; b++) {
        leaves[b] = (bits[b] & 0xff) | bits[8 + b] << 8;
        leaves[8 + b] = bits[b] >> 8 | (bits[8 + b] & 0xff00);
    }
}

/* `trees` and often `size` are constants where this is inlined. */
#define ADD_SWEPT(T)                                                                                \
    do {                                                                                            \
        const T *values[TREES];                                                                     \
        UNROLL for (int t = 0; t < trees; t++) {                                                    \
            values[t] = (const T *)e->values + first_leaf(e, tree + t) * size;                      \
            OPAQUE(values[t]);                                                                      \
        }                                                                                           \
        for (int64_t r = 0; r < count; r++) {                                                       \
            T *restrict sums = (T *)scores + at + r * step;                                         \
            for (int64_t d = 0; d < size; d++) {                                                    \
                T sum = sums[d];                                                                    \
                UNROLL for (int t = 0; t < trees; t++) sum += values[t][leaves[t * BLOCK + r] * size + d]; \
                sums[d] = sum;                                                                      \
            }                                                                                       \
        }                                                                                           \
    } while (0)

TARGET INLINE void NAMED(add_sized)(const Ensemble *e, int64_t tree, int trees, int64_t size, const uint16_t *leaves,
                                    int64_t count, void *scores, int64_t at) {
    const int64_t step = e->groups * size;
    if (e->adds_doubles) ADD_SWEPT(double); else ADD_SWEPT(float);
}

TARGET static __attribute__((noinline)) void NAMED(add)(const Ensemble *e, int64_t tree, int trees, const uint16_t *leaves,
                                                        int64_t count, void *scores, int64_t at) {
    if (trees < TREES)
        for (int t = 0; t < trees; t++) NAMED(add_sized)(e, tree + t, 1, e->leaf_size, leaves + t * BLOCK, count, scores, at);
    else if (e->leaf_size == 1) NAMED(add_sized)(e, tree, TREES, 1, leaves, count, scores, at);
    else if (e->leaf_size == 2) NAMED(add_sized)(e, tree, TREES, 2, leaves, count, scores, at);
    else NAMED(add_sized)(e, tree, TREES, e->leaf_size, leaves, count, scores, at);
}

/* As `walk`, for trees of up to 65,536 leaves. */
TARGET int NAMED(sweep)(const Ensemble *e, const Table *table, void *scores) {
    const size_t cuts = e->column_starts[e->columns];
    void *memory;
    if (posix_memalign(&memory, BYTES, (cuts + e->sets + e->leaves_max + 7) * BYTES)) return -1;
    Bitmap *above = memory, *slots = above + cuts + e->sets, leaves[TREES][16];
    Key keys[BLOCK] = {0};
    for (int64_t first = 0; first < table->rows; first += BLOCK) {
        const int64_t count = least(BLOCK, table->rows - first);
        for (int64_t c = 0; c < e->columns; c++) {
            const uint32_t start = e->column_starts[c];
            read_keys(e, table, c, first, count, keys);
            NAMED(compare)(keys, count, e->cuts + start, e->column_starts[c + 1] - start, above + start);
        }
        for (int64_t set = 0; set < e->sets; set++) {
            Bitmap odd = {0};
            for (uint32_t at = e->set_starts[set]; at < e->set_starts[set + 1]; at++) odd ^= above[e->set_cuts[at]];
            above[cuts + set] = odd;
        }
        for (int64_t g = 0; g < e->groups; g++)
            for (int64_t tree = e->group_starts[g], end = e->group_starts[g + 1]; tree < end; tree += TREES) {
                const int trees = least(TREES, end - tree);
                for (int t = 0; t < trees; t++) NAMED(sweep_tree)(e, tree + t, above, slots, leaves[t]);
                NAMED(add)(e, tree, trees, (const uint16_t *)leaves, count, scores, (first * e->groups + g) * e->leaf_size);
            }
    }
    free(memory);
    return 0;
}

#undef ADD_SWEPT
#undef SEARCHES
#undef TREES
#undef BLOCK
#undef WORDS
#undef Bitmap
#undef BYTES
#undef TARGET
#undef NAMED
