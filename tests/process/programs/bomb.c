/* Fills memory as fast as it can, in pieces: MIB PIECE_KIB. Prints the most MiB that it ever had on this machine. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

int main(int count, char **given)
{
    if (count < 3) return 2;
    size_t piece = strtoul(given[2], NULL, 10) << 10, pieces = (strtoul(given[1], NULL, 10) << 20) / piece, peak_kib = 0;
    char **filled = calloc(pieces, sizeof *filled), line[256];
    for (size_t each = 0; each < pieces; each++) filled[each] = memset(malloc(piece), 1 + each % 100, piece);
    for (size_t each = 0; each < pieces; each++)
        if (filled[each][piece / 2] != (char)(1 + each % 100)) return 1;
    FILE *status = fopen("/proc/self/status", "r");
    while (fgets(line, sizeof line, status)) sscanf(line, "VmHWM: %zu", &peak_kib);
    printf("%zu\n", peak_kib >> 10);
}
