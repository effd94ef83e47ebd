package yamlfile

import (
	"fmt"

	"go.yaml.in/yaml/v4"
)

// Limits on how much aliases and merge keys may add to one document.
const (
	maxAddedValues = 200_000
	maxAddedBytes  = 8 << 20
)

// Unmarshal decodes the first document of data as the YAML library does, with YAML's own rules for
// the types of scalars. It applies the same limits to aliases and merge keys as Parse.
func Unmarshal(data []byte, out any) error {
	if doc, ok := parseJSON(data); ok {
		return doc.Decode(out)
	}
	var doc yaml.Node
	if err := yaml.Unmarshal(data, &doc); err != nil {
		return err
	}
	if err := checkExpansion(&doc); err != nil || doc.IsZero() {
		return err
	}
	return doc.Decode(out)
}

// checkExpansion returns an error if aliases and merge keys add too much to a document, or if an
// alias is recursive. It expands nothing, so its time is linear in the size of the text.
func checkExpansion(doc *yaml.Node) error {
	_, err := (&expansion{anchors: map[*yaml.Node]extent{}}).measure(doc)
	return err
}

// extent is the size of a node with its aliases expanded.
type extent struct{ values, bytes int }

type expansion struct {
	anchors map[*yaml.Node]extent // sizes of the anchored nodes; an anchor precedes its aliases
	added   extent
}

func (e *expansion) measure(n *yaml.Node) (extent, error) {
	if n.Kind == yaml.AliasNode {
		size, complete := e.anchors[n.Alias]
		if !complete { // the library accepts such an alias in a merged field that is overridden
			return size, &Error{Line: n.Alias.Line, Problem: "an anchor (&) contains itself", Remedy: "replace the alias with its value"}
		}
		return size, e.add(n, size)
	}
	size := extent{1, len(n.Value)}
	for i, child := range n.Content {
		part, err := e.measure(child)
		if err != nil {
			return size, err
		}
		// A merge key copies the merged fields even if they are written inline instead of through
		// an alias.
		if n.Kind == yaml.MappingNode && i%2 == 1 && n.Content[i-1].Tag == "!!merge" && child.Kind != yaml.AliasNode {
			if err := e.add(child, extent{values: part.values}); err != nil {
				return size, err
			}
		}
		size.values, size.bytes = size.values+part.values, size.bytes+part.bytes
	}
	if n.Anchor != "" {
		e.anchors[n] = size
	}
	return size, nil
}

func (e *expansion) add(at *yaml.Node, size extent) error {
	e.added.values += size.values
	e.added.bytes += size.bytes
	if e.added.values <= maxAddedValues && e.added.bytes <= maxAddedBytes {
		return nil
	}
	return &Error{
		Line: at.Line, Problem: "the aliases (*) expand to too much data",
		Remedy: fmt.Sprintf("use fewer aliases; aliases and merges (<<) may add at most %d values and %d MiB", maxAddedValues, maxAddedBytes>>20),
	}
}
