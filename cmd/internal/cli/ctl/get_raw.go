package ctl

import (
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/internal/base/termescape"
)

// checkRaw rejects a command line that asks for --raw and for something other than one bare value.
func (o *getFlags) checkRaw(g *globals, args []string) error {
	for _, other := range []struct {
		name string
		set  bool
	}{
		{"RANGE_END", len(args) > 1},
		{"--prefix", o.prefix},
		{"--from-key", o.fromKey},
		{"--limit", o.limit != 0},
		{"--sort-by", o.sortBy != ""},
		{"--order", o.order != ""},
		{"--keys-only", o.keysOnly},
		{"--count-only", o.countOnly},
		{"--print-value-only", o.valueOnly},
		{"--hex", g.hex},
		{"--write-out=" + g.format, g.format != "simple"},
	} {
		if other.set {
			return badArgs("--raw writes only the value of one key, so it cannot be used with %s", other.name)
		}
	}
	return nil
}

// writeRaw writes the value that req has returned, and nothing else. A terminal would interpret
// control characters, and escaping them would change the value, so such a value is refused there.
func (o *getFlags) writeRaw(v *invocation, req *pb.RangeRequest, resp *pb.RangeResponse) error {
	if len(resp.GetKvs()) == 0 {
		sentence := o.describeMissing(req, string(req.Key))
		return &failure{code: exitError, text: strings.ToLower(sentence[:1]) + strings.TrimSuffix(sentence[1:], ".")}
	}

	value := resp.GetKvs()[0].GetValue()
	if v.results.terminal {
		if lines := strings.ReplaceAll(string(value), "\r\n", "\n"); termescape.Lines(lines) != lines {
			return &failure{
				code: exitError, text: "the value has bytes that a terminal cannot show",
				hint: "redirect the output to a file or a pipe, or omit --raw to see the value with escapes",
			}
		}
	}
	_, err := v.out.Write(value)
	return err
}
