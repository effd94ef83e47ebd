package v3json

import "errors"

const (
	// leastObject is how many bytes of JSON an object takes on average in a request that says anything: {"key":"YQ=="}. An empty one
	// takes two, and some hundred once it is decoded.
	leastObject = 8
	// fewObjects are let through whatever they are like.
	fewObjects = 1000
)

var errHollow = errors.New("the request is made of empty objects")

// objects counts those of a request as its bytes come.
type objects struct {
	n               int
	inText, escaped bool
}

func (o *objects) read(b []byte) {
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

// hollow tells whether so many objects in so many bytes say nothing.
func (o *objects) hollow(bytes int64) bool { return o.n > fewObjects && int64(o.n)*leastObject > bytes }
