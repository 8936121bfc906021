/* The partitions of a table's rows: the loops of dataflow/columns/hashing.py, over flat arrays. */

#include "loops.h"

static inline uint64_t
step(uint64_t word, uint64_t factor)
{
    return (word ^ word >> 33) * factor;
}

#define FIRST_FACTOR 0xFF51AFD7ED558CCDull
#define SECOND_FACTOR 0xC4CEB9FE1A85EC53ull

/* Release the arrays of a call, and return from it. */
static PyObject *
finish(int fits, Py_buffer *arrays, int count)
{
    while (count-- > 0)
        PyBuffer_Release(&arrays[count]);
    if (fits)
        return Py_NewRef(Py_None);
    PyErr_SetString(PyExc_ValueError, "the arrays do not fit together");
    return NULL;
}

PyObject *
mix_words(PyObject *Py_UNUSED(module), PyObject *arguments)
{
    Py_buffer arrays[2];
    if (!PyArg_ParseTuple(arguments, "w*y*:mix_words", &arrays[0], &arrays[1]))
        return NULL;
    uint64_t *hashes = arrays[0].buf;
    const uint64_t *words = arrays[1].buf;
    Py_ssize_t rows = arrays[0].len / 8;
    int fits = arrays[0].len == arrays[1].len;
    for (Py_ssize_t row = 0; fits && row < rows; row++) {
        uint64_t hash = step(step(hashes[row] ^ words[row], FIRST_FACTOR), SECOND_FACTOR);
        hashes[row] = hash ^ hash >> 33;
    }
    return finish(fits, arrays, 2);
}

static inline uint64_t
little_endian(const unsigned char *byte, int64_t size)
{
    uint64_t word = 0;
    while (size-- > 0)
        word = word << 8 | byte[size];
    return word;
}

PyObject *
byte_words(PyObject *Py_UNUSED(module), PyObject *arguments)
{
    Py_buffer arrays[3];
    if (!PyArg_ParseTuple(arguments, "w*y*y*:byte_words", &arrays[0], &arrays[1], &arrays[2]))
        return NULL;
    uint64_t *words = arrays[0].buf;
    const int64_t *places = arrays[1].buf;
    const unsigned char *data = arrays[2].buf;
    Py_ssize_t rows = arrays[0].len / 8;
    int fits = arrays[1].len / 8 == rows + 1;
    for (Py_ssize_t row = 0; fits && row < rows; row++) {
        int64_t at = places[row], end = places[row + 1];
        if (!(fits = 0 <= at && at <= end && end <= arrays[2].len))
            break;
        uint64_t word = end - at;
        for (; end - at >= 8; at += 8)
            word = step(word ^ little_endian(data + at, 8), FIRST_FACTOR);
        if (at < end)
            word = step(word ^ little_endian(data + at, end - at), FIRST_FACTOR);
        words[row] = word;
    }
    return finish(fits, arrays, 3);
}

/* A counting sort. */
PyObject *
group_rows(PyObject *Py_UNUSED(module), PyObject *arguments)
{
    Py_buffer arrays[3];
    if (!PyArg_ParseTuple(arguments, "w*w*y*:group_rows", &arrays[0], &arrays[1], &arrays[2]))
        return NULL;
    uint32_t *order = arrays[0].buf, *ends = arrays[1].buf;
    const uint32_t *labels = arrays[2].buf;
    Py_ssize_t rows = arrays[0].len / 4, count = arrays[1].len / 4;
    int fits = arrays[2].len / 4 == rows && rows <= UINT32_MAX;
    memset(ends, 0, arrays[1].len);
    for (Py_ssize_t row = 0; fits && row < rows; row++)
        if ((fits = labels[row] < count))
            ends[labels[row]]++;
    uint32_t start = 0;
    for (Py_ssize_t label = 0; label < count; label++) {
        uint32_t size = ends[label];
        ends[label] = start;
        start += size;
    }
    for (Py_ssize_t row = 0; fits && row < rows; row++)
        order[ends[labels[row]]++] = row;
    return finish(fits, arrays, 3);
}
