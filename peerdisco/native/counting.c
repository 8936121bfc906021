/* Counting equal records. */

#include "loops.h"

enum { TEXT, INT, BOOL, FLOAT, TUPLE, OTHER };

static int
type_of(PyObject *part)
{
    if (PyUnicode_CheckExact(part) || PyBytes_CheckExact(part) || part == Py_None)
        return TEXT;
    if (PyLong_CheckExact(part))
        return INT;
    if (PyFloat_CheckExact(part))
        return PyFloat_AsDouble(part) == 0 ? OTHER : FLOAT; /* 0.0 == -0.0 */
    return PyBool_Check(part) ? BOOL : PyTuple_CheckExact(part) ? TUPLE : OTHER;
}

/* Which numbers a column has, if equal parts of it are the same; else -1. No code of a user's
   class runs when such parts are hashed and compared. */
static int
kind_of(PyObject *column)
{
    int types = 0, fields = 0;
    Py_ssize_t count = PyList_Size(column);
    for (Py_ssize_t index = 0; index < count; index++) {
        PyObject *part = PyList_GetItem(column, index);
        int type = type_of(part);
        types |= 1 << type;
        for (Py_ssize_t field = 0; type == TUPLE && field < Py_SIZE(part); field++)
            fields |= 1 << type_of(PyTuple_GetItem(part, field));
    }
    int in_tuples = types == 1 << TUPLE;
    switch ((in_tuples ? fields : types) & ~(1 << TEXT)) {
        case 0: return 2 * TEXT + in_tuples;
        case 1 << INT: return 2 * INT + in_tuples;
        case 1 << BOOL: return 2 * BOOL + in_tuples;
        case 1 << FLOAT: return 2 * FLOAT + in_tuples;
        default: return -1;
    }
}

#define KINDS (2 * TUPLE) /* of a column */

typedef struct {
    PyObject *key, *value;
    Py_ssize_t count;
    uint32_t hash, kind;
} Entry;

/* `slots` is a hash table of positions in `entries`, where pairs stay in order. */
typedef struct {
    Entry *entries;
    uint32_t *slots;
    size_t used, size; /* of the slots, at least half are empty */
    uint64_t total;    /* no count is further from 0, if some were given */
} Table;

typedef struct {
    PyObject_HEAD
    Table table;
} Counts;

#define EMPTY UINT32_MAX
#define SLOTS_FIRST 1024
#define SLOTS_MAX ((size_t)1 << 32)

static int
grow(Table *table)
{
    size_t size = table->size == 0 ? SLOTS_FIRST : 2 * table->size;
    Entry *entries = NULL;
    uint32_t *slots = NULL;
    if (size <= SLOTS_MAX && size / 2 <= PY_SSIZE_T_MAX / sizeof(Entry))
        entries = PyMem_Realloc(table->entries, size / 2 * sizeof(Entry));
    if (entries != NULL) {
        table->entries = entries;
        slots = PyMem_Malloc(size * sizeof(uint32_t));
    }
    if (slots == NULL) {
        PyErr_NoMemory();
        return FAILED;
    }
    memset(slots, 0xff, size * sizeof(uint32_t));
    for (size_t index = 0; index < table->used; index++) {
        size_t slot = entries[index].hash & (size - 1);
        while (slots[slot] != EMPTY)
            slot = (slot + 1) & (size - 1);
        slots[slot] = (uint32_t)index;
    }
    PyMem_Free(table->slots);
    table->slots = slots;
    table->size = size;
    return DONE;
}

static int
same(PyObject *one, PyObject *other)
{
    if (one == other)
        return 1;
    if (PyUnicode_CheckExact(one) && PyUnicode_CheckExact(other))
        return PyUnicode_Compare(one, other) == 0;
    return PyObject_RichCompareBool(one, other, Py_EQ);
}

/* Numbers are their own hashes, and may differ in a few low or high bits only: those of the key
   and of the value must all reach the bits that choose a slot, and not make up for each other. */
static uint32_t
mixed(Py_hash_t key, Py_hash_t value)
{
    uint64_t bits = (uint64_t)key * 0x9E3779B97F4A7C15u;
    bits = ((bits ^ bits >> 32) + (uint64_t)value) * 0xFF51AFD7ED558CCDu;
    return (uint32_t)((bits ^ bits >> 32) * 0xC4CEB9FE1A85EC53u >> 32);
}

static int
count_pair(Table *table, PyObject *key, PyObject *value, Entry added)
{
    size_t slot = added.hash & (table->size - 1);
    for (; table->slots[slot] != EMPTY; slot = (slot + 1) & (table->size - 1)) {
        Entry *entry = table->entries + table->slots[slot];
        if (entry->hash != added.hash || entry->kind != added.kind)
            continue;
        int equal = same(entry->key, key);
        if (equal > 0)
            equal = same(entry->value, value);
        if (equal < 0)
            return FAILED;
        if (equal) {
            entry->count += added.count;
            return DONE;
        }
    }
    added.key = Py_NewRef(key);
    added.value = Py_NewRef(value);
    table->slots[slot] = (uint32_t)table->used;
    table->entries[table->used++] = added;
    return DONE;
}

#define BLOCK 64

/* Most of the time would be spent waiting for memory. So each step of a search is taken for a whole
   block of pairs before the next step, which finds what it needs in the cache. */
static int
count_block(Table *table, PyObject **keys, PyObject **values, Entry *added, int count)
{
    while (table->used + BLOCK > table->size / 2)
        if (grow(table) == FAILED)
            return FAILED;
    size_t mask = table->size - 1;
    for (int index = 0; index < count; index++) {
        Py_hash_t key = PyObject_Hash(keys[index]);
        Py_hash_t value = key == -1 ? -1 : PyObject_Hash(values[index]);
        if (value == -1)
            return FAILED;
        added[index].hash = mixed(key, value);
        __builtin_prefetch(table->slots + (added[index].hash & mask));
    }
    for (int index = 0; index < count; index++) {
        uint32_t position = table->slots[added[index].hash & mask];
        if (position != EMPTY)
            __builtin_prefetch(table->entries + position);
    }
    for (int index = 0; index < count; index++) {
        uint32_t position = table->slots[added[index].hash & mask];
        if (position != EMPTY)
            __builtin_prefetch(table->entries[position].key);
    }
    for (int index = 0; index < count; index++)
        if (count_pair(table, keys[index], values[index], added[index]) == FAILED)
            return FAILED;
    return DONE;
}

/* `counts` says how often each pair occurs; NULL if that is once. */
static int
count_columns(Table *table, PyObject *keys, PyObject *values, PyObject *counts, uint32_t kind)
{
    PyObject *block_keys[BLOCK], *block_values[BLOCK];
    Entry added[BLOCK];
    Py_ssize_t count = PyList_Size(keys);
    for (Py_ssize_t start = 0; start < count; start += BLOCK) {
        int size = count - start < BLOCK ? (int)(count - start) : BLOCK;
        for (int index = 0; index < size; index++) {
            block_keys[index] = PyList_GetItem(keys, start + index);
            block_values[index] = PyList_GetItem(values, start + index);
            added[index].kind = kind;
            added[index].count = 1;
            if (counts != NULL)
                added[index].count = PyLong_AsSsize_t(PyList_GetItem(counts, start + index));
        }
        if (count_block(table, block_keys, block_values, added, size) == FAILED)
            return FAILED;
    }
    return DONE;
}

#define TOTAL_MAX ((uint64_t)1 << 62)

/* Whether a column has only integers, and no sum can overflow. */
static int
can_add_up(Table *table, PyObject *counts)
{
    uint64_t total = table->total;
    for (Py_ssize_t index = 0; index < PyList_Size(counts); index++) {
        int overflow;
        PyObject *count = PyList_GetItem(counts, index);
        if (!PyLong_CheckExact(count))
            return 0;
        long long number = PyLong_AsLongLongAndOverflow(count, &overflow);
        uint64_t size = number < 0 ? 0 - (uint64_t)number : (uint64_t)number;
        if (overflow || size > TOTAL_MAX || (total += size) > TOTAL_MAX)
            return 0;
    }
    table->total = total;
    return 1;
}

static PyObject *
counts_add(Counts *self, PyObject *arguments)
{
    PyObject *keys, *values, *counts = NULL;
    if (!PyArg_ParseTuple(arguments, "O!O!|O!:add", &PyList_Type, &keys, &PyList_Type, &values,
                          &PyList_Type, &counts))
        return NULL;
    Py_ssize_t count = PyList_Size(keys);
    if (PyList_Size(values) != count || (counts != NULL && PyList_Size(counts) != count)) {
        PyErr_SetString(PyExc_ValueError, "the columns have different lengths");
        return NULL;
    }
    int key_kind = kind_of(keys), value_kind = kind_of(values);
    if (key_kind < 0 || value_kind < 0 || (counts != NULL && !can_add_up(&self->table, counts)))
        return Py_NewRef(Py_False);
    uint32_t kind = key_kind * KINDS + value_kind;
    if (count_columns(&self->table, keys, values, counts, kind) == FAILED)
        return NULL;
    return Py_NewRef(Py_True);
}

/* The columns of one kind of pairs. */
static PyObject *
columns_of(Table *table, uint32_t kind)
{
    PyObject *columns[3] = {NULL, NULL, NULL};
    Py_ssize_t count = 0;
    for (size_t index = 0; index < table->used; index++)
        count += table->entries[index].kind == kind;
    for (int column = 0; column < 3 && !PyErr_Occurred(); column++) {
        PyObject *list = columns[column] = PyList_New(count);
        Py_ssize_t next = 0;
        for (size_t index = 0; list != NULL && index < table->used; index++) {
            Entry *entry = table->entries + index;
            if (entry->kind != kind)
                continue;
            PyObject *part = column == 2 ? PyLong_FromSsize_t(entry->count)
                                         : Py_NewRef(column ? entry->value : entry->key);
            if (part == NULL)
                Py_CLEAR(list);
            else
                PyList_SetItem(list, next++, part);
        }
        columns[column] = list;
    }
    if (columns[0] != NULL && columns[1] != NULL && columns[2] != NULL)
        return Py_BuildValue("NNN", columns[0], columns[1], columns[2]);
    for (int column = 0; column < 3; column++)
        Py_XDECREF(columns[column]);
    return NULL;
}

static void
discard(Table *table)
{
    for (size_t index = 0; index < table->used; index++) {
        Py_DECREF(table->entries[index].key);
        Py_DECREF(table->entries[index].value);
    }
    PyMem_Free(table->entries);
    PyMem_Free(table->slots);
}

static PyObject *
counts_drain(Counts *self, PyObject *Py_UNUSED(none))
{
    Table table = self->table;
    self->table = (Table){NULL, NULL, 0, 0, 0};
    char listed[KINDS * KINDS] = {0};
    PyObject *all = PyList_New(0);
    for (size_t index = 0; all != NULL && index < table.used; index++) {
        uint32_t kind = table.entries[index].kind;
        if (listed[kind])
            continue;
        listed[kind] = 1;
        PyObject *columns = columns_of(&table, kind);
        if (columns == NULL || PyList_Append(all, columns) < 0)
            Py_CLEAR(all);
        Py_XDECREF(columns);
    }
    discard(&table);
    return all;
}

static Py_ssize_t
counts_length(Counts *self)
{
    return (Py_ssize_t)self->table.used;
}

static void
counts_free(PyObject *self)
{
    PyTypeObject *type = Py_TYPE(self);
    discard(&((Counts *)self)->table);
    ((freefunc)PyType_GetSlot(type, Py_tp_free))(self);
    Py_DECREF(type);
}

static PyMethodDef counts_methods[] = {
    {"add", (PyCFunction)(void (*)(void))counts_add, METH_VARARGS, NULL},
    {"drain", (PyCFunction)(void (*)(void))counts_drain, METH_NOARGS, NULL},
    {NULL, NULL, 0, NULL},
};

static PyType_Slot counts_slots[] = {
    {Py_sq_length, counts_length},
    {Py_tp_dealloc, counts_free},
    {Py_tp_methods, counts_methods},
    {0, NULL},
};

PyType_Spec counts_spec = {
    .name = "peerdisco.native.loops.Counts",
    .basicsize = sizeof(Counts),
    .flags = Py_TPFLAGS_DEFAULT,
    .slots = counts_slots,
};
