package ctl

import (
	"fmt"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/cmd/internal/keysync"
	"github.com/musterhq/muster/internal/base/interval"
)

// warnIfSystem warns if a delete, which was executed at revision rev, covered any of Muster's own
// keys. It names the command that brings them back. o must have recorded the command's flags.
func (o *syncFlags) warnIfSystem(v *invocation, req *pb.DeleteRangeRequest, deleted, rev int64) {
	covered := interval.Of(req.Key, req.RangeEnd)
	if !covered.Overlaps(interval.Prefix([]byte(keysync.SystemPrefix))) {
		return
	}
	fmt.Fprintf(v.err, "Warning: this delete reaches into %s, where Muster keeps services, drains, maintenance and policies.\n", keysync.SystemPrefix)
	if deleted == 0 {
		return
	}
	// Undo takes a prefix, so find the longest one that includes the range and can be typed.
	prefix, _, _ := strings.Cut(string(req.Key), "\x00")
	for prefix != "" && !interval.Prefix([]byte(prefix)).Covers(covered) {
		prefix = prefix[:len(prefix)-1]
	}
	flags := []typedFlag{revisionFlag("to", rev-1), revisionFlag("until", rev), {systemFlag, "--" + systemFlag}}
	fmt.Fprintf(v.err, "To reverse it, run (without --yes for a preview):\n  %s\n", o.commandLine(v, "undo", prefix, flags, true))
}
