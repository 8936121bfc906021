/* Pickling columns of short texts and numbers: the bytes of Python's pickler with `fast`, for
   protocol 5. pickletools.py describes the opcodes. */

#include "loops.h"

enum {
    PROTO = 0x80, FRAME = 0x95, STOP = '.', MARK = '(', NONE = 'N', NEWTRUE = 0x88, NEWFALSE = 0x89,
    BININT1 = 'K', BININT2 = 'M', BININT = 'J', LONG1 = 0x8a, BINFLOAT = 'G',
    SHORT_BINUNICODE = 0x8c, BINUNICODE = 'X', SHORT_BINBYTES = 'C', BINBYTES = 'B',
    EMPTY_TUPLE = ')', TUPLE1 = 0x85, TUPLE3 = 0x87, TUPLE = 't',
    EMPTY_LIST = ']', APPEND = 'a', APPENDS = 'e',
};

#define FRAME_HEAD 9
#define FRAME_SIZE_MIN 4
#define FRAME_SIZE_TARGET 65536
#define APPENDED_MAX 1000
#define PREFETCHED 16
#define SPARE 64 /* for the head of a frame, a number, and the opcodes up to the next object */

typedef struct {
    unsigned char *data;
    Py_ssize_t size, room;
    Py_ssize_t frame; /* where the content of the open frame begins */
    Py_ssize_t characters_max;
} Pickle;

/* An opcode, and its argument of `size` bytes with the lowest first. */
static inline int
put(Pickle *pickle, int opcode, uint64_t argument, int size)
{
    unsigned char *next = pickle->data + pickle->size;
    pickle->size += 1 + size;
    next[0] = (unsigned char)opcode;
    for (int index = 0; index < size; index++)
        next[1 + index] = (unsigned char)(argument >> 8 * index);
    return DONE;
}

static void
open_frame(Pickle *pickle)
{
    pickle->frame = pickle->size += FRAME_HEAD;
}

static void
close_frame(Pickle *pickle)
{
    Py_ssize_t size = pickle->size - pickle->frame;
    pickle->size = pickle->frame - FRAME_HEAD;
    if (size >= FRAME_SIZE_MIN)
        put(pickle, FRAME, (uint64_t)size, 8);
    else
        memmove(pickle->data + pickle->size, pickle->data + pickle->frame, size);
    pickle->size += size;
}

static int
grow(Pickle *pickle, Py_ssize_t size)
{
    Py_ssize_t room = 2 * (pickle->size + size + SPARE);
    unsigned char *data = PyMem_Realloc(pickle->data, room);
    if (data == NULL) {
        PyErr_NoMemory();
        return FAILED;
    }
    pickle->data = data;
    pickle->room = room;
    return DONE;
}

/* Make room for an object with a text of that size. A frame ends only before an object. */
static inline int
begin_object(Pickle *pickle, Py_ssize_t size)
{
    if (pickle->room - pickle->size < size + SPARE && grow(pickle, size) == FAILED)
        return FAILED;
    if (pickle->size - pickle->frame >= FRAME_SIZE_TARGET) {
        close_frame(pickle);
        open_frame(pickle);
    }
    return DONE;
}

static inline int
put_integer(Pickle *pickle, PyObject *part)
{
    int overflow, size = 5;
    long long number = PyLong_AsLongLongAndOverflow(part, &overflow);
    uint64_t bits = (uint64_t)number;
    if (overflow)
        return UNKNOWN;
    if (bits <= 0xff)
        return put(pickle, BININT1, bits, 1);
    if (bits <= 0xffff)
        return put(pickle, BININT2, bits, 2);
    if (number >= INT32_MIN && number <= INT32_MAX)
        return put(pickle, BININT, bits, 4);
    while ((number < 0 ? ~bits : bits) >> (8 * size - 1))
        size++;
    put(pickle, LONG1, 0, 0);
    return put(pickle, size, bits, size);
}

static int
put_text(Pickle *pickle, PyObject *part)
{
    const char *data;
    Py_ssize_t size;
    int is_bytes = PyBytes_CheckExact(part);
    if ((is_bytes ? Py_SIZE(part) : PyUnicode_GetLength(part)) > pickle->characters_max)
        return UNKNOWN;
    int outcome = borrow(part, &data, &size);
    if (outcome != DONE || (outcome = begin_object(pickle, size)) != DONE)
        return outcome;
    if (size <= 0xff)
        put(pickle, is_bytes ? SHORT_BINBYTES : SHORT_BINUNICODE, (uint64_t)size, 1);
    else
        put(pickle, is_bytes ? BINBYTES : BINUNICODE, (uint64_t)size, 4);
    memcpy(pickle->data + pickle->size, data, size);
    pickle->size += size;
    return DONE;
}

static inline int
put_plain(Pickle *pickle, PyObject *part)
{
    if (PyUnicode_CheckExact(part) || PyBytes_CheckExact(part))
        return put_text(pickle, part);
    if (begin_object(pickle, 0) == FAILED)
        return FAILED;
    if (PyLong_CheckExact(part))
        return put_integer(pickle, part);
    if (PyFloat_CheckExact(part)) {
        uint64_t bits;
        double number = PyFloat_AsDouble(part);
        memcpy(&bits, &number, sizeof bits);
        return put(pickle, BINFLOAT, __builtin_bswap64(bits), 8);
    }
    if (part != Py_None && !PyBool_Check(part))
        return UNKNOWN;
    return put(pickle, part == Py_None ? NONE : part == Py_True ? NEWTRUE : NEWFALSE, 0, 0);
}

static int
put_tuple(Pickle *pickle, PyObject *part)
{
    if (!PyTuple_CheckExact(part))
        return UNKNOWN;
    Py_ssize_t count = Py_SIZE(part);
    int outcome = begin_object(pickle, 0);
    if (outcome == DONE && count > 3)
        put(pickle, MARK, 0, 0);
    for (Py_ssize_t index = 0; outcome == DONE && index < count; index++)
        outcome = put_plain(pickle, PyTuple_GetItem(part, index));
    if (outcome != DONE)
        return outcome;
    return put(pickle, count > 3 ? TUPLE : count ? TUPLE1 + (int)count - 1 : EMPTY_TUPLE, 0, 0);
}

static int
put_column(Pickle *pickle, PyObject *column)
{
    if (!PyList_CheckExact(column))
        return UNKNOWN;
    if (begin_object(pickle, 0) == FAILED)
        return FAILED;
    put(pickle, EMPTY_LIST, 0, 0);
    Py_ssize_t count = Py_SIZE(column);
    int has_tuples = count > 0 && PyTuple_CheckExact(PyList_GetItem(column, 0));
    for (Py_ssize_t start = 0; start < count; start += APPENDED_MAX) {
        /* Since 3.15, not only a list's sole item is appended alone, but also one that is left. */
        int is_alone = count - start == 1 && (start == 0 || Py_Version >= 0x030F0000);
        if (!is_alone)
            put(pickle, MARK, 0, 0);
        for (Py_ssize_t index = start; index < count && index < start + APPENDED_MAX; index++) {
            if (index + PREFETCHED < count) /* sorted parts lie anywhere in memory */
                __builtin_prefetch(PyList_GetItem(column, index + PREFETCHED));
            PyObject *part = PyList_GetItem(column, index);
            if (part == NULL)
                return FAILED;
            int outcome = has_tuples ? put_tuple(pickle, part) : put_plain(pickle, part);
            if (outcome != DONE)
                return outcome;
        }
        put(pickle, is_alone ? APPEND : APPENDS, 0, 0);
    }
    return DONE;
}

PyObject *
dumps_small(PyObject *Py_UNUSED(module), PyObject *arguments)
{
    PyObject *keys, *values, *counts, *result = NULL;
    Pickle pickle = {NULL, 0, 0, 0, 0};
    if (!PyArg_ParseTuple(arguments, "(OOO)n:dumps_small", &keys, &values, &counts,
                          &pickle.characters_max)
        || grow(&pickle, FRAME_SIZE_TARGET / 4) == FAILED)
        return NULL;
    put(&pickle, PROTO, 5, 1);
    open_frame(&pickle);
    int outcome = put_column(&pickle, keys);
    if (outcome == DONE)
        outcome = put_column(&pickle, values);
    if (outcome == DONE)
        outcome = (counts == Py_None ? put_plain : put_column)(&pickle, counts);
    if (outcome == DONE) {
        put(&pickle, TUPLE3, 0, 0);
        put(&pickle, STOP, 0, 0);
        close_frame(&pickle);
        result = PyBytes_FromStringAndSize((char *)pickle.data, pickle.size);
    }
    PyMem_Free(pickle.data);
    return outcome == UNKNOWN ? Py_NewRef(Py_None) : result;
}
