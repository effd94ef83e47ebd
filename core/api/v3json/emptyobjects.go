package v3json

import "errors"

const (
	// minObjectBytes is the lowest average size of the JSON objects in a meaningful request. A
	// typical small object is {"key":"YQ=="}. An empty object takes two bytes as JSON, but hundreds
	// once it is decoded.
	minObjectBytes = 8
	// fewObjects is the number of objects that a request may have regardless of their size.
	fewObjects = 1000
)

var errEmptyObjects = errors.New("the request has too many empty JSON objects")

// objectCounter counts the JSON objects in a request as it is read.
type objectCounter struct {
	n               int
	inText, escaped bool
}

func (o *objectCounter) read(b []byte) {
	for _, c := range b {
		switch {
		case o.escaped:
			o.escaped = false
		case o.inText:
			o.inText, o.escaped = c != '"', c == '\\'
		case c == '"':
			o.inText = true
		case c == '{':
			o.n++
		}
	}
}

// mostlyEmpty reports whether the objects counted so far, which took the given number of bytes, are
// both numerous and smaller than minObjectBytes on average.
func (o *objectCounter) mostlyEmpty(bytes int64) bool {
	return o.n > fewObjects && int64(o.n)*minObjectBytes > bytes
}
