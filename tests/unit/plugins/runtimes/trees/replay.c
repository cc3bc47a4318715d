/* Runs the kernel on the case in its standard input, and writes the scores: for a CPU that has no
 * Python here. test_other_builds.py writes the case. */
#include <stdio.h>

#include "kernel.c"

static void *next(int64_t *size) {
    if (fread(size, sizeof *size, 1, stdin) != 1) exit(1);
    void *bytes = malloc(*size + 1);
    if (!bytes || fread(bytes, 1, *size, stdin) != (size_t)*size) exit(1);
    return bytes;
}

int main(void) {
    enum { ARRAYS = 10 };
    int64_t size;
    Ensemble *ensemble = next(&size);
    for (int at = 0; at < ARRAYS; at++) {
        void *array = next(&size);
        memcpy((char *)ensemble + at * sizeof array, &array, sizeof array);
    }
    Table *table = next(&size);
    table->cells = next(&size);
    void *walked = next(&size), *swept = memcpy(malloc(size), walked, size);
    if (strcmp(variants(), "neon") || walk(ensemble, table, walked) || sweep_neon(ensemble, table, swept)) return 1;
    fwrite(walked, 1, size, stdout);
    fwrite(swept, 1, size, stdout);
    return 0;
}
