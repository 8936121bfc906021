/* Counts words: a worker for peerdisco in C. docs/worker-protocol.md describes the frames.
 *
 *     cc -O2 -static -o wordcount examples/workers/wordcount.c
 *     peerdisco worker run ./wordcount README.md
 *
 * The map writes a line for each word to one of two labels, and each label has a reduce that counts
 * equal lines.
 */

#include <ctype.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#define LABELS 2

static char *reply; /* the payload of the node's last reply */

static void say(const char *name, const char *payload)
{
    printf("%s %zu %s\n", name, strlen(payload), payload);
    fflush(stdout);
}

static void ask(const char *name, const char *payload)
{
    char answer[11];
    size_t size;

    say(name, payload);
    if (scanf("%10s %zu", answer, &size) != 2)
        exit(1); /* the node is gone */
    reply = realloc(reply, size + 1);
    getchar(); /* the blank */
    if (!reply || fread(reply, 1, size, stdin) != size)
        exit(1);
    reply[size] = '\0';
    getchar(); /* the line feed */
}

static void fail(const char *name, const char *reason)
{
    char payload[200];

    snprintf(payload, sizeof payload, "\"%s\"", reason);
    say(name, payload);
    exit(1);
}

/* In a URL, %20 stands for a blank, and so on. */
static char *decode(char *url)
{
    char *from = url, *to = url;

    for (; *from; to++) {
        if (*from == '%' && sscanf(from + 1, "%2hhx", (unsigned char *)to) == 1)
            from += 3;
        else
            *to = *from++;
    }
    *to = '\0';
    return url;
}

/* The next input, which is the replica that is a file on this machine. */
static FILE *next_input(char **place)
{
    char *start = strstr(*place, "\"file://"), *end;
    FILE *file;

    if (!start)
        return NULL;
    start += strlen("\"file://");
    end = strchr(start, '"');
    *end = '\0';
    *place = end + 1;
    file = fopen(decode(start), "r");
    if (!file)
        fail("ERROR", "cannot read an input");
    return file;
}

static void write_output(int label, const char *path)
{
    char payload[100];

    snprintf(payload, sizeof payload, "[%d,\"%s\",0]", label, path);
    ask("OUTPUT", payload);
}

static void map(char *inputs)
{
    static const char *const paths[LABELS] = {"part-0", "part-1"};
    FILE *parts[LABELS], *input;
    int label, byte;

    for (label = 0; label < LABELS; label++)
        parts[label] = fopen(paths[label], "w");
    while ((input = next_input(&inputs))) {
        FILE *part = NULL; /* of the present word */
        while ((byte = getc(input)) != EOF) {
            if (isalpha(byte)) {
                byte = tolower(byte);
                part = part ? part : parts[byte % LABELS];
                putc(byte, part);
            } else if (part) {
                putc('\n', part);
                part = NULL;
            }
        }
        if (part)
            putc('\n', part);
        fclose(input);
    }
    for (label = 0; label < LABELS; label++) {
        long size = ftell(parts[label]);
        if (fclose(parts[label]))
            fail("ERROR", "cannot write");
        if (size)
            write_output(label, paths[label]);
    }
}

static int compare(const void *one, const void *other)
{
    return strcmp(*(char *const *)one, *(char *const *)other);
}

static void reduce(char *inputs)
{
    char **words = NULL, *line = NULL;
    size_t count = 0, room = 0, size = 0, first, next;
    FILE *input, *output = fopen("counts", "w");

    while ((input = next_input(&inputs))) {
        while (getline(&line, &size, input) > 0) {
            if (count == room)
                words = realloc(words, (room = 2 * room + 1024) * sizeof *words);
            line[strcspn(line, "\n")] = '\0';
            words[count++] = strdup(line);
        }
        fclose(input);
    }
    if (count)
        qsort(words, count, sizeof *words, compare);
    for (first = 0; first < count; first = next) {
        for (next = first + 1; next < count && !strcmp(words[first], words[next]); next++)
            ;
        fprintf(output, "%s\t%zu\n", words[first], next - first);
    }
    if (fclose(output))
        fail("ERROR", "cannot write");
    write_output(0, "counts");
}

int main(void)
{
    char hello[60];
    int is_map;

    snprintf(hello, sizeof hello, "{\"version\":\"1.1\",\"pid\":%ld}", (long)getpid());
    ask("WORKER", hello);
    ask("TASK", "\"\"");
    is_map = strstr(reply, "\"stage\":\"map\"") != NULL;
    if (!is_map && !strstr(reply, "\"stage\":\"reduce\""))
        fail("FATAL", "there are two stages, map and reduce");
    ask("INPUT", "\"\"");
    (is_map ? map : reduce)(reply);
    say("DONE", "\"\"");
    return 0;
}
