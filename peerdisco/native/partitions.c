/* The partitions of keys: the encoding of dataflow/keys.py for the most common types. */

#include "loops.h"

/* CRC-32, eight bytes at a time. */

static uint32_t crc_table[8][256];

void
fill_crc_table(void)
{
    for (uint32_t byte = 0; byte < 256; byte++) {
        uint32_t crc = byte;
        for (int bit = 0; bit < 8; bit++)
            crc = crc & 1 ? crc >> 1 ^ 0xEDB88320u : crc >> 1;
        crc_table[0][byte] = crc;
    }
    for (int slice = 1; slice < 8; slice++)
        for (int byte = 0; byte < 256; byte++) {
            uint32_t crc = crc_table[slice - 1][byte];
            crc_table[slice][byte] = crc >> 8 ^ crc_table[0][crc & 255];
        }
}

static uint32_t
crc32(const char *data, Py_ssize_t size)
{
    const unsigned char *byte = (const unsigned char *)data;
    uint32_t crc = ~0u;
    for (; size >= 8; size -= 8, byte += 8) {
        crc ^= byte[0] | (uint32_t)byte[1] << 8 | (uint32_t)byte[2] << 16 | (uint32_t)byte[3] << 24;
        crc = crc_table[7][crc & 255] ^ crc_table[6][crc >> 8 & 255]
            ^ crc_table[5][crc >> 16 & 255] ^ crc_table[4][crc >> 24]
            ^ crc_table[3][byte[4]] ^ crc_table[2][byte[5]]
            ^ crc_table[1][byte[6]] ^ crc_table[0][byte[7]];
    }
    uint32_t last = size < 4 ? crc >> 8 * size : 0; /* no step waits for the one before it */
    for (; size-- > 0; crc >>= 8)
        last ^= crc_table[size][(crc ^ *byte++) & 255];
    return ~last;
}

typedef struct {
    char *data;
    Py_ssize_t size, room;
} Buffer;

static int
append(Buffer *buffer, const char *data, Py_ssize_t size)
{
    if (size > buffer->room - buffer->size) {
        if (size > PY_SSIZE_T_MAX / 2 - buffer->size) {
            PyErr_NoMemory();
            return FAILED;
        }
        Py_ssize_t room = 2 * (buffer->size + size);
        char *grown = PyMem_Realloc(buffer->data, room);
        if (grown == NULL) {
            PyErr_NoMemory();
            return FAILED;
        }
        buffer->data = grown;
        buffer->room = room;
    }
    memcpy(buffer->data + buffer->size, data, size);
    buffer->size += size;
    return DONE;
}

/* Write a number so that it ends at `end`; where it begins. */
static char *
digits_before(char *end, uint64_t number)
{
    do
        *--end = '0' + number % 10;
    while (number /= 10);
    return end;
}

static int
append_number(Buffer *buffer, PyObject *key)
{
    char text[32];
    long long hash = 0;
    double number = PyFloat_CheckExact(key) ? PyFloat_AsDouble(key) : 0;
    if (number == number) { /* nan hashes by identity */
        hash = PyObject_Hash(key);
        if (hash == -1)
            return FAILED;
    }
    char *end = text + sizeof text;
    char *start = digits_before(end, hash < 0 ? 0 - (uint64_t)hash : (uint64_t)hash);
    if (hash < 0)
        *--start = '-';
    *--start = 'n';
    *--start = 0;
    return append(buffer, start, end - start);
}

static int append_tuple(Buffer *buffer, PyObject *key);

static int
append_key(Buffer *buffer, PyObject *key)
{
    if (PyUnicode_CheckExact(key) || PyBytes_CheckExact(key)) {
        const char *data;
        Py_ssize_t size;
        int outcome = borrow(key, &data, &size);
        return outcome == DONE ? append(buffer, data, size) : outcome;
    }
    if (PyLong_CheckExact(key) || PyFloat_CheckExact(key) || PyBool_Check(key))
        return append_number(buffer, key);
    if (key == Py_None)
        return append(buffer, "\0none", 5);
    if (!PyTuple_CheckExact(key))
        return UNKNOWN;
    if (Py_EnterRecursiveCall(" while a key is partitioned"))
        return FAILED;
    int outcome = append_tuple(buffer, key);
    Py_LeaveRecursiveCall();
    return outcome;
}

/* The parts, each after its kind and size. */
static int
append_tuple(Buffer *buffer, PyObject *key)
{
    int outcome = append(buffer, "\0t", 2);
    Py_ssize_t parts = PyTuple_Size(key);
    for (Py_ssize_t index = 0; outcome == DONE && index < parts; index++) {
        PyObject *part = PyTuple_GetItem(key, index);
        Py_ssize_t start = buffer->size;
        outcome = append_key(buffer, part);
        if (outcome != DONE)
            break;
        char text[32], *end = text + sizeof text;
        Py_ssize_t size = buffer->size - start;
        end[-1] = ':';
        char *head = digits_before(end - 1, (uint64_t)size);
        *--head = ':';
        *--head = PyUnicode_CheckExact(part) ? '1' : PyBytes_CheckExact(part) ? '2' : '0';
        Py_ssize_t head_size = end - head;
        outcome = append(buffer, head, head_size); /* makes room */
        if (outcome == DONE) {
            memmove(buffer->data + start + head_size, buffer->data + start, size);
            memcpy(buffer->data + start, head, head_size);
        }
    }
    return outcome;
}

/* The label of one key, in the buffer where it is not in memory as it is encoded. */
static int
find_label(Buffer *buffer, PyObject *key, unsigned long long partitions, unsigned long long *label)
{
    const char *data;
    Py_ssize_t size;
    int outcome;
    if (PyUnicode_CheckExact(key) || PyBytes_CheckExact(key))
        outcome = borrow(key, &data, &size);
    else {
        buffer->size = 0;
        outcome = append_key(buffer, key);
        data = buffer->data;
        size = buffer->size;
    }
    if (outcome != DONE)
        return outcome;
    uint32_t check = crc32(data, size);
    *label = partitions > UINT32_MAX ? check : check % (uint32_t)partitions; /* a faster division */
    return DONE;
}

PyObject *
labels(PyObject *Py_UNUSED(module), PyObject *arguments)
{
    PyObject *keys;
    unsigned long long partitions, label;
    if (!PyArg_ParseTuple(arguments, "O!K:labels", &PyList_Type, &keys, &partitions))
        return NULL;
    if (partitions == 0) {
        PyErr_SetString(PyExc_ZeroDivisionError, "no partitions");
        return NULL;
    }
    Py_ssize_t count = PyList_Size(keys);
    PyObject *result = PyList_New(count);
    Buffer buffer = {NULL, 0, 0};
    int outcome = result == NULL ? FAILED : DONE;
    for (Py_ssize_t index = 0; outcome == DONE && index < count; index++) {
        outcome = find_label(&buffer, PyList_GetItem(keys, index), partitions, &label);
        if (outcome == DONE) {
            PyObject *number = PyLong_FromUnsignedLongLong(label);
            if (number == NULL || PyList_SetItem(result, index, number) < 0)
                outcome = FAILED;
        }
    }
    PyMem_Free(buffer.data);
    if (outcome == DONE)
        return result;
    Py_XDECREF(result);
    if (outcome == FAILED)
        return NULL;
    return Py_NewRef(Py_None);
}
