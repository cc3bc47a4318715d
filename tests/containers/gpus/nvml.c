/* A mock libnvidia-ml. A card is busy by the fraction of its memory that is taken. A handle is its number plus 1. */
#include "cards.h"

enum { NOT_SUPPORTED = 3 };

static unsigned long long used_gib(long handle) {
    int file = open_card(handle - 1), used = 0;
    for (int at = 0; at < CARD_GIB; at++) {
        struct flock lock = gib(at);
        used += fcntl(file, F_OFD_GETLK, &lock) == 0 && lock.l_type != F_UNLCK;
    }
    close(file);
    return used;
}

int nvmlInitWithFlags(unsigned flags) { return 0; }
int nvmlInit_v2(void) { return 0; }
int nvmlShutdown(void) { return 0; }
const char *nvmlErrorString(int error) { return "an error of the mock"; }
int nvmlSystemGetDriverVersion(char *text, unsigned size) { strcpy(text, VERSION); return 0; }
int nvmlDeviceGetCount_v2(unsigned *count) { *count = CARDS; return 0; }
int nvmlDeviceGetHandleByIndex_v2(unsigned at, long *handle) { *handle = at + 1; return 0; }
int nvmlDeviceGetHandleByUUID(const char *uuid, long *handle) { *handle = atoi(uuid + UUID_PREFIX) + 1; return 0; }
int nvmlDeviceGetUUID(long handle, char *text, unsigned size) { sprintf(text, UUID, (int)handle - 1); return 0; }
int nvmlDeviceGetName(long handle, char *text, unsigned size) { strcpy(text, NAME); return 0; }
int nvmlDeviceGetMinorNumber(long handle, unsigned *minor) { *minor = handle - 1; return 0; }
int nvmlDeviceGetMigMode(long handle, unsigned *now, unsigned *next) { return NOT_SUPPORTED; }

int nvmlDeviceGetMemoryInfo(long handle, unsigned long long total_free_used[3]) {
    total_free_used[0] = (unsigned long long)CARD_GIB << 30;
    total_free_used[2] = used_gib(handle) << 30;
    total_free_used[1] = total_free_used[0] - total_free_used[2];
    return 0;
}

int nvmlDeviceGetUtilizationRates(long handle, unsigned gpu_and_memory[2]) {
    gpu_and_memory[0] = gpu_and_memory[1] = 100 * used_gib(handle) / CARD_GIB;
    return 0;
}
