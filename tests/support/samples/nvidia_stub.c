/* Stands in for libnvidia-ml.so.1 and libcuda.so.1. Card 0 works, card 1 reports no memory, card 2 is divided by MIG,
   and card 3 is lost. ON_INIT: a statement that nvmlInit runs. CU_INIT: what cuInit returns. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

enum { NOT_SUPPORTED = 3, GPU_IS_LOST = 15 };
static long cards[] = {0, 1, 2, 3};

int nvmlInitWithFlags(unsigned flags) { ON_INIT; return 0; }
int nvmlSystemGetDriverVersion(char *text, unsigned size) { strcpy(text, "580.1"); return 0; }
int nvmlDeviceGetCount_v2(unsigned *count) { *count = 4; return 0; }
int nvmlDeviceGetHandleByIndex_v2(unsigned at, long **card) { *card = cards + at; return at == 3 ? GPU_IS_LOST : 0; }
int nvmlDeviceGetHandleByUUID(const char *uuid, long **card) { *card = cards + uuid[39] - '0'; return 0; }
int nvmlDeviceGetName(long *card, char *text, unsigned size) { sprintf(text, "Stub %ld", *card); return 0; }
int nvmlDeviceGetMinorNumber(long *card, unsigned *minor) { *minor = 7 - *card; return 0; }
int nvmlDeviceGetMigMode(long *card, unsigned *now, unsigned *next) { *now = 1; return *card == 2 ? 0 : NOT_SUPPORTED; }

int nvmlDeviceGetUUID(long *card, char *text, unsigned size) {
    sprintf(text, "GPU-00000000-0000-0000-0000-%012ld", *card);
    return 0;
}

int nvmlDeviceGetMemoryInfo(long *card, unsigned long long total_free_used[3]) {
    total_free_used[0] = 8000000000;
    total_free_used[2] = 300000000;
    return *card == 1 ? NOT_SUPPORTED : 0;
}

int nvmlDeviceGetUtilizationRates(long *card, unsigned gpu_memory[2]) {
    gpu_memory[0] = 40;
    return *card == 3 ? GPU_IS_LOST : 0;
}

int cuInit(unsigned flags) { return CU_INIT; }
int cuDeviceGetCount(int *count) { *count = 1; return 0; }
int cuDeviceGet(int *card, int at) { *card = getenv("CUDA_VISIBLE_DEVICES")[39] - '0'; return 0; }
int cuDeviceGetName(char *text, int size, int card) { sprintf(text, "Stub %d", card); return 0; }
int cuDeviceGetUuid(char *uuid, int card) { uuid[15] = card; return 0; }
