/* A mock libcuda. cuInit takes all memory of each card that it sees, as vLLM does, or $MOCK_GIB of it. */
#include "cards.h"

enum { OUT_OF_MEMORY = 2, NO_DEVICE = 100 };
static int cards[CARDS], count;

static int take(int file, int wanted) {
    for (int at = 0; at < CARD_GIB && wanted; at++) {
        struct flock lock = gib(at);
        wanted -= fcntl(file, F_OFD_SETLK, &lock) == 0;
    }
    return !wanted;
}

int cuInit(unsigned flags) {
    const char *share = getenv("MOCK_GIB"), *visible = getenv("CUDA_VISIBLE_DEVICES");
    if (count) return 0;
    if (access("/dev/nvidiactl", R_OK | W_OK) || access("/dev/nvidia-uvm", R_OK | W_OK)) return NO_DEVICE;
    for (int card = 0; card < CARDS; card++) {
        char uuid[48];
        sprintf(uuid, UUID, card);
        int file = visible && !strstr(visible, uuid) ? -1 : open_card(card);
        if (file < 0) continue;
        if (!take(file, share ? atoi(share) : CARD_GIB)) {
            dprintf(open(REFUSALS, O_WRONLY | O_APPEND), "cuda:%s\n", uuid);
            return OUT_OF_MEMORY;
        }
        cards[count++] = card;
    }
    return count ? 0 : NO_DEVICE;
}

int cuDriverGetVersion(int *version) { *version = 13000; return 0; }
int cuDeviceGetCount(int *found) { *found = count; return 0; }
int cuDeviceGet(int *card, int at) { *card = cards[at]; return 0; }
int cuDeviceGetName(char *text, int size, int card) { strcpy(text, NAME); return 0; }

int cuDeviceGetUuid(unsigned char *uuid, int card) {
    memset(uuid, 0, 16);
    uuid[15] = card / 10 * 16 + card % 10;
    return 0;
}
