/* Sorting columns, labelling them by ranges, and splitting them. */

#include "loops.h"

#define ROWS_MAX ((Py_ssize_t)UINT32_MAX)
#define AHEAD 8 /* objects are fetched into the cache so many steps before they are used */
#define STEP 64 /* or so many of them at a time */
#define LINE 64 /* bytes of a line of the cache */

/* A list of the parts at some positions. */
static PyObject *
picked(PyObject *column, const uint32_t *positions, Py_ssize_t count)
{
    PyObject *list = PyList_New(count), *parts[STEP];
    for (Py_ssize_t start = 0; list != NULL && start < count; start += STEP) {
        Py_ssize_t some = count - start < STEP ? count - start : STEP;
        for (Py_ssize_t index = 0; index < some; index++) {
            if ((parts[index] = PyList_GetItem(column, positions[start + index])) == NULL) {
                Py_DECREF(list);
                return NULL;
            }
            __builtin_prefetch(parts[index]);
        }
        for (Py_ssize_t index = 0; index < some; index++) {
            __builtin_prefetch((char *)parts[index] + LINE); /* whoever picks a text reads it */
            PyList_SetItem(list, start + index, Py_NewRef(parts[index]));
        }
    }
    return list;
}

/* The same for each of some columns, None for None. */
static PyObject *
all_picked(PyObject *columns, const uint32_t *positions, Py_ssize_t count)
{
    PyObject *lists = PyTuple_New(PyTuple_Size(columns));
    for (Py_ssize_t index = 0; lists != NULL && index < PyTuple_Size(columns); index++) {
        PyObject *column = PyTuple_GetItem(columns, index);
        PyObject *list = NULL;
        if (PyList_CheckExact(column))
            list = picked(column, positions, count);
        else if (column == Py_None)
            list = Py_NewRef(column);
        else
            PyErr_SetString(PyExc_TypeError, "a column must be a list");
        if (list == NULL)
            Py_CLEAR(lists);
        else
            PyTuple_SetItem(lists, index, list);
    }
    return lists;
}

/* `first` orders as the part does, but for texts and bytes that are equal that far. */
typedef struct {
    uint64_t first;
    PyObject *part;
    uint32_t position;
} Row;

typedef int (*Compare)(PyObject *, PyObject *);

static int
compare_bytes(PyObject *one, PyObject *other)
{
    Py_ssize_t size = PyBytes_Size(one), other_size = PyBytes_Size(other);
    int order = memcmp(PyBytes_AsString(one), PyBytes_AsString(other),
                       size < other_size ? size : other_size);
    return order ? order : (size > other_size) - (size < other_size);
}

static int
compare_equals(PyObject *Py_UNUSED(one), PyObject *Py_UNUSED(other))
{
    return 0;
}

static int
is_after(const Row *one, const Row *other, Compare compare)
{
    if (one->first != other->first)
        return one->first > other->first;
    return one->part != other->part && compare(one->part, other->part) > 0;
}

/* A stable merge sort; what is in order already is only looked at. */
static void
sort_rows(Row *rows, Row *spare, size_t count, Compare compare)
{
    if (count < 2)
        return;
    size_t half = count / 2, left = 0, right = half, next = 0;
    sort_rows(rows, spare, half, compare);
    sort_rows(rows + half, spare, count - half, compare);
    if (!is_after(rows + half - 1, rows + half, compare))
        return;
    memcpy(spare, rows, half * sizeof(Row));
    while (left < half && right < count) {
        int is_right = is_after(spare + left, rows + right, compare);
        rows[next++] = is_right ? rows[right++] : spare[left++];
    }
    memcpy(rows + next, spare + left, (half - left) * sizeof(Row));
}

#define RADIX_MIN 48 /* fewer rows are merged */

/* A stable sort by the highest 8 bits in which rows differ, and then of each bucket. */
static void
radix_sort(Row *rows, Row *spare, size_t count, Compare compare)
{
    uint64_t differing = 0;
    int has_descent = 0;
    for (size_t index = 1; count >= RADIX_MIN && index < count; index++) {
        differing |= rows[index].first ^ rows[0].first;
        has_descent |= rows[index].first < rows[index - 1].first;
    }
    if (!has_descent) {
        sort_rows(rows, spare, count, compare);
        return;
    }
    int shift = differing >> 8 ? 56 - __builtin_clzll(differing) : 0;
    uint32_t next[257] = {0};
    for (size_t index = 0; index < count; index++)
        next[(rows[index].first >> shift & 255) + 1]++;
    for (int bucket = 1; bucket < 256; bucket++)
        next[bucket] += next[bucket - 1];
    for (size_t index = 0; index < count; index++)
        spare[next[rows[index].first >> shift & 255]++] = rows[index];
    memcpy(rows, spare, count * sizeof(Row));
    for (uint32_t bucket = 0, start = 0; bucket < 256; start = next[bucket++])
        if (next[bucket] - start > 1)
            radix_sort(rows + start, spare, next[bucket] - start, compare);
}

#define SAMPLE 16

/* How many bytes at the beginning some texts of a column have in common, if they are texts. */
static Py_ssize_t
guess_common(PyObject *column, Py_ssize_t count)
{
    const char *first, *data;
    Py_ssize_t size, common;
    if (borrow(PyList_GetItem(column, 0), &first, &common) != DONE)
        return 0;
    for (Py_ssize_t index = 0; index < count; index += count / SAMPLE + 1) {
        Py_ssize_t equal = 0;
        if (borrow(PyList_GetItem(column, index), &data, &size) != DONE)
            return 0;
        while (equal < common && equal < size && data[equal] == first[equal])
            equal++;
        common = equal;
    }
    return common;
}

/* Take the bytes behind `common`, which must be those of another text. */
static int
fill_text(Row *row, PyObject *other, Py_ssize_t common)
{
    const char *data, *expected;
    Py_ssize_t size, expected_size;
    int outcome = borrow(row->part, &data, &size);
    if (outcome == DONE && common > 0) {
        outcome = borrow(other, &expected, &expected_size);
        if (outcome == DONE && (size < common || memcmp(data, expected, common) != 0))
            return UNEXPECTED;
    }
    row->first = 0;
    for (Py_ssize_t index = common; outcome == DONE && index < common + 8; index++)
        row->first = row->first << 8 | (index < size ? (unsigned char)data[index] : 0);
    return outcome;
}

static int
fill_number(Row *row)
{
    const uint64_t sign = (uint64_t)1 << 63;
    if (PyLong_CheckExact(row->part)) {
        int overflow;
        row->first = (uint64_t)PyLong_AsLongLongAndOverflow(row->part, &overflow) ^ sign;
        return overflow ? UNKNOWN : DONE;
    }
    double number = PyFloat_AsDouble(row->part) + 0.0; /* which makes 0.0 of -0.0 */
    memcpy(&row->first, &number, sizeof number);
    row->first = row->first & sign ? ~row->first : row->first | sign;
    return number == number ? DONE : UNKNOWN;
}

/* Fill the rows of a column that has one of the types that are sorted here. */
static int
fill_rows(Row *rows, PyObject *column, Py_ssize_t count, Compare *compare)
{
    PyObject *first = PyList_GetItem(column, 0);
    PyTypeObject *type = Py_TYPE(first);
    int outcome = DONE, is_text = type == &PyUnicode_Type || type == &PyBytes_Type;
    if (!is_text && type != &PyLong_Type && type != &PyFloat_Type)
        return UNKNOWN;
    *compare = type == &PyUnicode_Type ? PyUnicode_Compare
             : type == &PyBytes_Type ? compare_bytes : compare_equals;
    Py_ssize_t common = is_text ? guess_common(column, count) : 0;
    if (PyErr_Occurred())
        return FAILED;
    for (Py_ssize_t index = 0; outcome == DONE && index < count; index++) {
        Row *row = rows + index;
        row->part = PyList_GetItem(column, index);
        row->position = (uint32_t)index;
        if (index + AHEAD < count)
            __builtin_prefetch(PyList_GetItem(column, index + AHEAD));
        if (Py_TYPE(row->part) != type)
            return UNKNOWN;
        outcome = is_text ? fill_text(row, first, common) : fill_number(row);
        if (outcome == UNEXPECTED) { /* once more, with whole texts */
            outcome = DONE;
            common = 0;
            index = -1;
        }
    }
    return outcome;
}

/* The positions of a column's parts in their order, as the bytes of an array; or None. */
PyObject *
order(PyObject *Py_UNUSED(module), PyObject *column)
{
    if (!PyList_CheckExact(column)) {
        PyErr_SetString(PyExc_TypeError, "only lists can be sorted");
        return NULL;
    }
    Py_ssize_t count = PyList_Size(column);
    if (count == 0 || count > ROWS_MAX)
        return Py_NewRef(Py_None);
    Row *rows = PyMem_Malloc(2 * (size_t)count * sizeof(Row));
    if (rows == NULL)
        return PyErr_NoMemory();
    Compare compare;
    PyObject *ordered = NULL;
    int outcome = fill_rows(rows, column, count, &compare);
    if (outcome == DONE) {
        radix_sort(rows, rows + count, count, compare);
        uint32_t *positions = (uint32_t *)(rows + count);
        for (Py_ssize_t index = 0; index < count; index++)
            positions[index] = rows[index].position;
        ordered = PyBytes_FromStringAndSize((char *)positions, count * sizeof(uint32_t));
    }
    PyMem_Free(rows);
    return outcome == UNKNOWN ? Py_NewRef(Py_None) : ordered;
}

PyObject *
pick(PyObject *Py_UNUSED(module), PyObject *arguments)
{
    PyObject *columns, *positions;
    if (!PyArg_ParseTuple(arguments, "O!S:pick", &PyTuple_Type, &columns, &positions))
        return NULL;
    Py_ssize_t count = PyBytes_Size(positions) / sizeof(uint32_t);
    return all_picked(columns, (const uint32_t *)PyBytes_AsString(positions), count);
}

PyObject *
sort(PyObject *module, PyObject *columns)
{
    PyObject *first = PyTuple_GetItem(columns, 0);
    if (first == NULL)
        return NULL;
    if (PyList_CheckExact(first) && PyList_Size(first) < 2)
        return Py_NewRef(columns);
    PyObject *ordered = order(module, first);
    if (ordered == NULL || ordered == Py_None)
        return ordered;
    const uint32_t *positions = (const uint32_t *)PyBytes_AsString(ordered);
    Py_ssize_t count = PyBytes_Size(ordered) / sizeof(uint32_t), kept = 0;
    while (kept < count && positions[kept] == kept)
        kept++;
    PyObject *sorted = kept < count ? all_picked(columns, positions, count) : Py_NewRef(columns);
    Py_DECREF(ordered);
    return sorted;
}

/* How many of some sorted rows are not after another. */
static long
bisect_right(const Row *bounds, Py_ssize_t count, const Row *row, Compare compare)
{
    const Row *low = bounds;
    while (count > 1) { /* in a shape without a branch that depends on the keys */
        Py_ssize_t half = count / 2;
        const Row *middle = low + half - 1;
        int is_below = middle->first < row->first;
        if (middle->first == row->first)
            is_below = !is_after(middle, row, compare);
        low += -(Py_ssize_t)is_below & half;
        count -= half;
    }
    return (long)(low - bounds) + !is_after(low, row, compare);
}

#define BOUNDS_PER_KEY_MAX 16 /* with more, reading them all takes longer than Python's search */

PyObject *
ranges(PyObject *Py_UNUSED(module), PyObject *arguments)
{
    PyObject *bounds, *keys, *labels = NULL;
    if (!PyArg_ParseTuple(arguments, "O!O:ranges", &PyList_Type, &bounds, &keys))
        return NULL;
    if (!PyList_CheckExact(bounds) || !PyList_CheckExact(keys))
        return Py_NewRef(Py_None);
    Py_ssize_t limits = PyList_Size(bounds), count = PyList_Size(keys);
    if (limits == 0 || limits / BOUNDS_PER_KEY_MAX > count || limits + count > ROWS_MAX)
        return Py_NewRef(Py_None);
    PyObject *both = PySequence_Concat(bounds, keys);
    if (both == NULL)
        return NULL;
    Compare compare;
    Row *rows = PyMem_Malloc((size_t)(limits + count) * sizeof(Row));
    int outcome = rows == NULL ? FAILED : fill_rows(rows, both, limits + count, &compare);
    if (rows == NULL)
        PyErr_NoMemory();
    if (outcome == DONE)
        labels = PyList_New(count);
    for (Py_ssize_t index = 0; labels != NULL && index < count; index++) {
        PyObject *label = PyLong_FromLong(bisect_right(rows, limits, rows + limits + index, compare));
        if (label == NULL)
            Py_CLEAR(labels);
        else
            PyList_SetItem(labels, index, label);
    }
    PyMem_Free(rows);
    Py_DECREF(both);
    return outcome == UNKNOWN ? Py_NewRef(Py_None) : labels;
}

#define LABELS_MAX (1 << 17)

/* Read the labels, and find the end of their range. */
static int
read_labels(PyObject *labels, uint32_t *read, long *end, Py_ssize_t count)
{
    for (Py_ssize_t index = 0; index < count; index++) {
        int overflow;
        long label = PyLong_AsLongAndOverflow(PyList_GetItem(labels, index), &overflow);
        if (label == -1 && PyErr_Occurred())
            return FAILED;
        if (overflow || label < 0 || label >= LABELS_MAX)
            return UNKNOWN;
        read[index] = (uint32_t)label;
        *end = label < *end ? *end : label + 1;
    }
    return DONE;
}

/* The columns of each label, whose positions lie one after the other. */
static PyObject *
split_columns(PyObject *columns, const uint32_t *positions, const uint32_t *sizes, long end)
{
    PyObject *parts = PyDict_New();
    for (long label = 0; parts != NULL && label < end; label++) {
        if (sizes[label] == 0)
            continue;
        PyObject *key = PyLong_FromLong(label);
        PyObject *part = key == NULL ? NULL : all_picked(columns, positions, sizes[label]);
        if (part == NULL || PyDict_SetItem(parts, key, part) < 0)
            Py_CLEAR(parts);
        Py_XDECREF(key);
        Py_XDECREF(part);
        positions += sizes[label];
    }
    return parts;
}

PyObject *
split(PyObject *Py_UNUSED(module), PyObject *arguments)
{
    PyObject *labels, *columns, *parts = NULL;
    if (!PyArg_ParseTuple(arguments, "O!O!:split", &PyList_Type, &labels, &PyTuple_Type, &columns))
        return NULL;
    Py_ssize_t count = PyList_Size(labels);
    if (count > ROWS_MAX)
        return Py_NewRef(Py_None);
    uint32_t *read = PyMem_Malloc(2 * (size_t)count * sizeof(uint32_t)), *sizes = NULL;
    if (read == NULL)
        return PyErr_NoMemory();
    long end = 0;
    int outcome = read_labels(labels, read, &end, count);
    if (outcome == DONE && (sizes = PyMem_Calloc(2 * (size_t)end, sizeof(uint32_t))) == NULL)
        PyErr_NoMemory();
    if (sizes != NULL) {
        uint32_t *next = sizes + end, *positions = read + count;
        for (Py_ssize_t index = 0; index < count; index++)
            sizes[read[index]]++;
        for (long label = 1; label < end; label++)
            next[label] = next[label - 1] + sizes[label - 1];
        for (Py_ssize_t index = 0; index < count; index++)
            positions[next[read[index]]++] = (uint32_t)index;
        parts = split_columns(columns, positions, sizes, end);
    }
    PyMem_Free(read);
    PyMem_Free(sizes);
    return outcome == UNKNOWN ? Py_NewRef(Py_None) : parts;
}
