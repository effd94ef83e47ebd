package ctlv2

import (
	"encoding/json"
	"fmt"

	"github.com/musterhq/muster/cmd/internal/cli/ctlv2/client"
)

// show prints a key response in the format selected by --output.
func (v *invocation) show(r *client.Response) error {
	var err error
	switch v.g.output {
	case "json":
		var b []byte
		if b, err = json.Marshal(r); err == nil {
			_, err = fmt.Fprintf(v.out, "%s\n", b)
		}
	case "extended":
		err = v.showExtended(r)
	default:
		if r.Action == "delete" {
			_, err = fmt.Fprintln(v.out, "PrevNode.Value:", previousValue(r))
		} else {
			_, err = fmt.Fprintln(v.out, r.Node.Value)
		}
	}
	return err
}

// showExtended prints headers, an empty line and the value.
func (v *invocation) showExtended(r *client.Response) error {
	text := fmt.Sprintf("Key: %s\nCreated-Index: %d\nModified-Index: %d\n", r.Node.Key, r.Node.CreatedIndex, r.Node.ModifiedIndex)
	if r.PrevNode != nil {
		text += fmt.Sprintf("PrevNode.Value: %s\n", r.PrevNode.Value)
	}
	text += fmt.Sprintf("TTL: %d\nIndex: %d\n", r.Node.TTL, r.Index)
	if r.Action != "delete" {
		text += "\n" + r.Node.Value + "\n"
	}
	_, err := fmt.Fprint(v.out, text)
	return err
}

func previousValue(r *client.Response) string {
	if r.PrevNode == nil {
		return ""
	}
	return r.PrevNode.Value
}

// showUnlessDir is like show, but prints nothing for a directory in the simple format.
func (v *invocation) showUnlessDir(r *client.Response) error {
	if r.Node.Dir && v.g.output == "simple" {
		return nil
	}
	return v.show(r)
}

// list prints the keys of nodes and their descendants.
func (v *invocation) list(nodes []*client.Node, markDirs bool) error {
	for _, n := range nodes {
		name := n.Key
		if n.Dir && markDirs {
			name += "/"
		}
		if _, err := fmt.Fprintln(v.out, name); err != nil {
			return err
		}
		if err := v.list(n.Nodes, markDirs); err != nil {
			return err
		}
	}
	return nil
}
