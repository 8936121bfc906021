/* Pickling texts, numbers, and tuples, lists and dictionaries of these, to the bytes of Python's
   pickler with protocol 5. pickletools.py describes the opcodes.

   That one looks up every object in its memo. Here it is only those with several references. */

#include "loops.h"

enum {
    PROTO = 0x80, FRAME = 0x95, STOP = '.', MARK = '(', NONE = 'N', NEWTRUE = 0x88, NEWFALSE = 0x89,
    BININT1 = 'K', BININT2 = 'M', BININT = 'J', LONG1 = 0x8a, BINFLOAT = 'G',
    SHORT_BINUNICODE = 0x8c, BINUNICODE = 'X', SHORT_BINBYTES = 'C', BINBYTES = 'B',
    EMPTY_TUPLE = ')', TUPLE1 = 0x85, TUPLE = 't',
    EMPTY_LIST = ']', APPEND = 'a', APPENDS = 'e',
    EMPTY_DICT = '}', SETITEM = 's', SETITEMS = 'u',
    MEMOIZE = 0x94, BINGET = 'h', LONG_BINGET = 'j',
};

#define FRAME_HEAD 9
#define FRAME_SIZE_MIN 4
#define FRAME_SIZE_TARGET 65536
#define ITEMS_MAX 1000 /* between two marks */
#define DEPTH_MAX 32   /* which also ends the cycles that a memo does not */
#define SPARE (32 + 3 * DEPTH_MAX) /* for a frame's head, a number, and the ends of containers */
#define MEMO_SLOTS_FIRST 1024

typedef struct {
    PyObject *part;
    size_t number;
} Slot;

typedef struct {
    unsigned char *data;
    Py_ssize_t size, room;
    Py_ssize_t frame; /* where the content of the open frame begins */
    int has_memo, has_empty_groups;
    Slot *slots; /* a hash table by address, of which at least half is empty */
    size_t slot_count, used, memoized;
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

/* Make room for an object with a text of that size. */
static inline int
reserve(Pickle *pickle, Py_ssize_t size)
{
    return pickle->room - pickle->size < size + SPARE ? grow(pickle, size) : DONE;
}

static inline Slot *
slot_of(const Pickle *pickle, PyObject *part)
{
    size_t mask = pickle->slot_count - 1;
    size_t index = (uintptr_t)part * 0x9E3779B97F4A7C15u >> 32 & mask;
    while (pickle->slots[index].part != NULL && pickle->slots[index].part != part)
        index = (index + 1) & mask;
    return pickle->slots + index;
}

static int
grow_memo(Pickle *pickle)
{
    Slot *old = pickle->slots;
    size_t count = pickle->slot_count;
    pickle->slot_count = count == 0 ? MEMO_SLOTS_FIRST : 4 * count;
    pickle->slots = PyMem_Calloc(pickle->slot_count, sizeof(Slot));
    for (size_t index = 0; pickle->slots != NULL && index < count; index++)
        if (old[index].part != NULL)
            *slot_of(pickle, old[index].part) = old[index];
    PyMem_Free(old);
    if (pickle->slots == NULL)
        PyErr_NoMemory();
    return pickle->slots == NULL ? FAILED : DONE;
}

static inline int
memoize(Pickle *pickle, PyObject *part)
{
    if (!pickle->has_memo)
        return DONE;
    size_t number = pickle->memoized++;
    put(pickle, MEMOIZE, 0, 0);
    if (Py_REFCNT(part) == 1)
        return DONE;
    Slot *slot = slot_of(pickle, part);
    if (slot->part != NULL || number > UINT32_MAX)
        return UNKNOWN; /* a tuple within itself, or more objects than an opcode can name */
    *slot = (Slot){part, number};
    return ++pickle->used > pickle->slot_count / 2 ? grow_memo(pickle) : DONE;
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
    int is_bytes = PyBytes_CheckExact(part), outcome = borrow(part, &data, &size);
    if (outcome != DONE)
        return outcome;
    if (size >= FRAME_SIZE_TARGET)
        return UNKNOWN; /* it would stand between frames */
    if (reserve(pickle, size) == FAILED)
        return FAILED;
    if (size <= 0xff)
        put(pickle, is_bytes ? SHORT_BINBYTES : SHORT_BINUNICODE, (uint64_t)size, 1);
    else
        put(pickle, is_bytes ? BINBYTES : BINUNICODE, (uint64_t)size, 4);
    memcpy(pickle->data + pickle->size, data, size);
    pickle->size += size;
    return memoize(pickle, part);
}

static int put_other(Pickle *pickle, PyObject *part, int depth);

static inline int
put_part(Pickle *pickle, PyObject *part, int depth)
{
    if (reserve(pickle, 0) == FAILED)
        return FAILED;
    if (pickle->size - pickle->frame >= FRAME_SIZE_TARGET) { /* it ends only before an object */
        close_frame(pickle);
        open_frame(pickle);
    }
    if (PyLong_CheckExact(part))
        return put_integer(pickle, part);
    if (!PyFloat_CheckExact(part))
        return put_other(pickle, part, depth);
    uint64_t bits;
    double number = PyFloat_AsDouble(part);
    memcpy(&bits, &number, sizeof bits);
    return put(pickle, BINFLOAT, __builtin_bswap64(bits), 8);
}

static int
put_tuple(Pickle *pickle, PyObject *tuple, int depth)
{
    Py_ssize_t count = Py_SIZE(tuple);
    if (count == 0)
        return put(pickle, EMPTY_TUPLE, 0, 0);
    if (count > 3)
        put(pickle, MARK, 0, 0);
    for (Py_ssize_t index = 0; index < count; index++) {
        int outcome = put_part(pickle, PyTuple_GetItem(tuple, index), depth);
        if (outcome != DONE)
            return outcome;
    }
    put(pickle, count > 3 ? TUPLE : TUPLE1 + (int)count - 1, 0, 0);
    return memoize(pickle, tuple);
}

/* Releases of Python differ in how they write a last group of one item. */
static int
put_list(Pickle *pickle, PyObject *list, int depth)
{
    Py_ssize_t count = Py_SIZE(list);
    if (count > 1 && count % ITEMS_MAX == 1)
        return UNKNOWN;
    put(pickle, EMPTY_LIST, 0, 0);
    int outcome = memoize(pickle, list);
    for (Py_ssize_t index = 0; outcome == DONE && index < count;) {
        if (count > 1)
            put(pickle, MARK, 0, 0);
        for (int left = ITEMS_MAX; outcome == DONE && left > 0 && index < count; left--)
            outcome = put_part(pickle, PyList_GetItem(list, index++), depth);
        put(pickle, count > 1 ? APPENDS : APPEND, 0, 0);
    }
    return outcome;
}

static int
put_dict(Pickle *pickle, PyObject *dict, int depth)
{
    PyObject *key, *value;
    Py_ssize_t count = PyDict_Size(dict), position = 0;
    if (count > 1 && count % ITEMS_MAX == 1)
        return UNKNOWN;
    put(pickle, EMPTY_DICT, 0, 0);
    int outcome = memoize(pickle, dict);
    Py_ssize_t end = count + (count > 0 && pickle->has_empty_groups);
    for (Py_ssize_t start = 0; outcome == DONE && start < end; start += ITEMS_MAX) {
        if (count > 1)
            put(pickle, MARK, 0, 0);
        int left = ITEMS_MAX;
        while (outcome == DONE && left-- > 0 && PyDict_Next(dict, &position, &key, &value)) {
            Py_INCREF(key); /* the attributes of a class's objects share one reference to a name */
            outcome = put_part(pickle, key, depth);
            Py_DECREF(key);
            if (outcome == DONE)
                outcome = put_part(pickle, value, depth);
        }
        put(pickle, count > 1 ? SETITEMS : SETITEM, 0, 0);
    }
    return outcome;
}

static int
put_other(Pickle *pickle, PyObject *part, int depth)
{
    if (part == Py_None || PyBool_Check(part))
        return put(pickle, part == Py_None ? NONE : part == Py_True ? NEWTRUE : NEWFALSE, 0, 0);
    Slot *slot = pickle->has_memo && Py_REFCNT(part) > 1 ? slot_of(pickle, part) : NULL;
    if (slot != NULL && slot->part != NULL)
        return slot->number <= 0xff ? put(pickle, BINGET, slot->number, 1)
                                    : put(pickle, LONG_BINGET, slot->number, 4);
    if (PyUnicode_CheckExact(part) || PyBytes_CheckExact(part))
        return put_text(pickle, part);
    if (depth == DEPTH_MAX)
        return UNKNOWN;
    if (PyTuple_CheckExact(part))
        return put_tuple(pickle, part, depth + 1);
    if (PyList_CheckExact(part))
        return put_list(pickle, part, depth + 1);
    return PyDict_CheckExact(part) ? put_dict(pickle, part, depth + 1) : UNKNOWN;
}

/* No code in Python runs until the outcome is known, so all references may be borrowed. */
PyObject *
dumps(PyObject *Py_UNUSED(module), PyObject *arguments)
{
    PyObject *whole, *result = NULL;
    Pickle pickle = {NULL};
    if (!PyArg_ParseTuple(arguments, "Opp:dumps", &whole, &pickle.has_memo,
                          &pickle.has_empty_groups))
        return NULL;
    int outcome = grow(&pickle, FRAME_SIZE_TARGET / 4);
    if (outcome == DONE && pickle.has_memo)
        outcome = grow_memo(&pickle);
    if (outcome == DONE) {
        put(&pickle, PROTO, 5, 1);
        open_frame(&pickle);
        outcome = put_part(&pickle, whole, 0);
    }
    if (outcome == DONE) {
        put(&pickle, STOP, 0, 0);
        close_frame(&pickle);
        result = PyBytes_FromStringAndSize((char *)pickle.data, pickle.size);
    }
    PyMem_Free(pickle.data);
    PyMem_Free(pickle.slots);
    return outcome == UNKNOWN ? Py_NewRef(Py_None) : result;
}
