package v3json

import "errors"

const (
	// minObjectBytes is the lowest average object size that is accepted in a request with many JSON
	// objects. A typical small object is {"key":"YQ=="}. The limit exists because an empty object
	// takes two bytes as JSON, but hundreds once it is decoded.
	minObjectBytes = 8
	// fewObjects is the number of JSON objects up to which a request is exempt from minObjectBytes.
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

// mostlyEmpty reports whether the request so far has more than fewObjects objects, with an average
// size below minObjectBytes. The argument is the number of bytes read so far.
func (o *objectCounter) mostlyEmpty(bytes int64) bool {
	return o.n > fewObjects && int64(o.n)*minObjectBytes > bytes
}
