/* A bulk transfer over loopback TCP with AES-128-GCM from OpenSSL: two processes, both spinning, one CPU each.
 *
 *   gcm MIB
 *
 * One process seals records of 16 KiB, as TLS does, and the other opens them into its destination. The second of two
 * passes is timed. Both directions cost the same, so this is the floor of reads and of writes. */
#include "floor.h"
#include <openssl/evp.h>

enum { RECORD = 16 << 10, TAG = 16, BATCH = 16 /* Records per system call: few calls, and a buffer that fits in L2. */ };
static unsigned char wire[BATCH][RECORD + TAG];

static EVP_CIPHER_CTX *new_cipher(int seals) {
    static const unsigned char key[16] = {1};
    EVP_CIPHER_CTX *cipher = EVP_CIPHER_CTX_new();
    if (!cipher || !EVP_CipherInit_ex(cipher, EVP_aes_128_gcm(), 0, key, 0, seals)) DIE("AES-GCM");
    return cipher;
}

static void convert(EVP_CIPHER_CTX *cipher, int seals, unsigned char *plain, unsigned char *record) {
    static uint64_t nonce[2];
    unsigned char *to = seals ? record : plain, *from = seals ? plain : record, *tag = record + RECORD;
    int length;
    nonce[0]++;
    int ok = EVP_CipherInit_ex(cipher, 0, 0, 0, (unsigned char *)nonce, seals) &&
             EVP_CipherUpdate(cipher, to, &length, from, RECORD) &&
             (seals || EVP_CIPHER_CTX_ctrl(cipher, EVP_CTRL_GCM_SET_TAG, TAG, tag)) &&
             EVP_CipherFinal_ex(cipher, tag, &length) &&
             (!seals || EVP_CIPHER_CTX_ctrl(cipher, EVP_CTRL_GCM_GET_TAG, TAG, tag));
    if (!ok) DIE(seals ? "sealing a record" : "opening a record");
}

static void serve(int listener, size_t bytes) {
    pin(1);
    prctl(PR_SET_PDEATHSIG, SIGKILL);
    unsigned char *memory = (unsigned char *)touched(bytes), request;
    EVP_CIPHER_CTX *cipher = new_cipher(1);
    int fd = accept(listener, 0, 0);
    socket_options(fd);
    for (;;) {
        receive_all(fd, &request, 1, 1);
        for (size_t at = 0; at < bytes;) {
            for (int i = 0; i < BATCH; i++, at += RECORD) convert(cipher, 1, memory + at, wire[i]);
            send_all(fd, wire, sizeof wire, 1);
        }
    }
}

int main(int argc, char **argv) {
    size_t bytes = argc == 2 ? strtoul(argv[1], 0, 10) << 20 : 0;
    if (!bytes) {
        fprintf(stderr, "usage: gcm MIB\n");
        return 2;
    }
    struct sockaddr_in address;
    int listener = listening(&address);
    pid_t server = fork();
    if (!server) serve(listener, bytes);
    pin(0);
    int fd = connected(&address);
    unsigned char *memory = (unsigned char *)touched(bytes);
    EVP_CIPHER_CTX *cipher = new_cipher(0);
    uint64_t took = 0;
    for (int pass = 0; pass < 2; pass++) {
        uint64_t started = now_ns();
        send_all(fd, "r", 1, 1);
        for (size_t at = 0; at < bytes;) {
            receive_all(fd, wire, sizeof wire, 1);
            for (int i = 0; i < BATCH; i++, at += RECORD) convert(cipher, 0, memory + at, wire[i]);
        }
        took = now_ns() - started;
    }
    kill(server, SIGKILL);
    waitpid(server, 0, 0);
    printf("{\"gb_per_s\": %.4f}\n", (double)bytes / (double)took);
    return 0;
}
