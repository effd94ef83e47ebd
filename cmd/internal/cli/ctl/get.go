package ctl

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/musterhq/muster/cmd/internal/support/help"
	"github.com/musterhq/muster/sdk"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// getFlags holds the flags of "get". They are used by the get command, and also by get operations
// in the input of the txn command.
type getFlags struct {
	consistency, order, sortBy           string
	limit, rev                           int64
	prefix, fromKey                      bool
	keysOnly, countOnly, valueOnly       bool
	minCreate, maxCreate, minMod, maxMod int64
}

func (o *getFlags) register(f *pflag.FlagSet) {
	f.StringVar(&o.consistency, "consistency", "l", "read consistency: l (linearizable, needs a quorum) or s (serializable, may be stale)")
	f.StringVar(&o.order, "order", "", "sort order: ASCEND or DESCEND")
	f.StringVar(&o.sortBy, "sort-by", "", "field to sort by: CREATE, KEY, MODIFY, VALUE or VERSION")
	f.Int64Var(&o.limit, "limit", 0, "maximum number of keys to return (0: unlimited)")
	f.BoolVar(&o.prefix, "prefix", false, "select all keys with the prefix KEY")
	f.BoolVar(&o.fromKey, "from-key", false, "select all keys greater than or equal to KEY, in byte order")
	f.Int64Var(&o.rev, "rev", 0, "revision to read at (0: the current revision)")
	f.BoolVar(&o.keysOnly, "keys-only", false, "omit the values")
	f.BoolVar(&o.countOnly, "count-only", false, "print only the number of keys; requires -w fields")
	f.BoolVar(&o.valueOnly, "print-value-only", false, "print only the values; requires -w simple")
	f.Int64Var(&o.minCreate, "min-create-rev", 0, "omit keys created before this revision")
	f.Int64Var(&o.maxCreate, "max-create-rev", 0, "omit keys created after this revision")
	f.Int64Var(&o.minMod, "min-mod-rev", 0, "omit keys last changed before this revision")
	f.Int64Var(&o.maxMod, "max-mod-rev", 0, "omit keys last changed after this revision")
}

func getCommand(g *globals) *cobra.Command {
	var o getFlags
	var failMissing, stream, raw bool
	var at string
	cmd := &cobra.Command{
		Use:   "get KEY [RANGE_END]",
		Short: "Read a key or a range of keys",
		Long: `Read a key, or the keys from KEY up to but not including RANGE_END.

Keys and values are written as raw bytes. On a terminal, control characters are escaped, as in \x1b.
In an interactive shell, a missing key is reported on standard error, except with --print-value-only.

With --raw, get writes one key's value byte for byte, without a final newline, and fails if the key
is missing.`,
		Example: `  muster ctl get greeting
  muster ctl get worker/ --prefix --keys-only
  muster ctl get a c                                # a, ab, b, ..., not c

  # get a file back as it was stored
  muster ctl get tls/key.der --raw > key.der

  # count keys without reading them
  muster ctl get worker/ --prefix --count-only -w fields

  # the five most recently modified keys
  muster ctl get "" --prefix --sort-by MODIFY --order DESCEND --limit 5

  # the value at revision 42
  muster ctl get greeting --rev 42

  # the keys as they were ten minutes ago
  muster ctl get worker/ --prefix --at 10m`,
		RunE: g.runPrinting(getResult{}, func(ctx context.Context, v *invocation, args []string) error {
			req, err := o.request(args)
			if err != nil {
				return err
			}
			if raw {
				if err := o.checkRaw(g, args); err != nil {
					return err
				}
			}
			if o.countOnly && g.format != "fields" {
				return badArgs("--count-only is only for `--write-out=fields`")
			}
			if o.valueOnly && g.format != "simple" {
				return badArgs("print-value-only is only for `--write-out=simple`")
			}
			if v.cmd.Flags().Changed("at") {
				if v.cmd.Flags().Changed("rev") {
					return badArgs("--at and --rev cannot be used together")
				}
				m, err := parseMoment("--at", at)
				if err != nil {
					return err
				}
				if req.Revision, err = v.revisionAt(ctx, m); err != nil {
					return err
				}
			}
			conn, err := v.conn(ctx)
			if err != nil {
				return err
			}
			kv := pb.NewKVClient(conn)
			rangeFunc := kv.Range
			if stream {
				rangeFunc = streamingRange(kv)
			}
			resp, err := call(ctx, v, rangeFunc, req)
			if err != nil && v.cmd.Flags().Changed("at") {
				return v.explainRevision(ctx, err, req.Revision)
			} else if err != nil {
				return err
			}
			if raw {
				return o.writeRaw(v, req, resp)
			}
			found := len(resp.GetKvs()) > 0 || o.countOnly && resp.GetCount() > 0
			if err := v.print(getResult{resp, o.valueOnly}); err != nil || found {
				return err
			}

			if v.results.interactive && !o.valueOnly {
				if !failMissing { // otherwise the error says so
					v.notef("%s\n", o.describeMissing(req, args[0]))
				}
				if len(args) == 1 && len(req.RangeEnd) == 0 {
					v.suggestPrefix(ctx, kv, req)
				}
			}
			if !failMissing {
				return nil
			}
			return &failure{code: exitError, text: fmt.Sprintf("no key found for %q", strings.Join(args, " ")), hint: "a missing key is an error because --fail-missing is set"}
		}),
	}
	o.register(cmd.Flags())
	cmd.Flags().StringVar(&at, "at", "", "read the keys as they were at this `time` or revision: 14:05, 2026-03-01T14:05:00Z, 10m for ten minutes ago, or 1234")
	cmd.Flags().BoolVar(&raw, "raw", false, "write only the value, byte for byte; fail if the key is missing")
	cmd.Flags().BoolVar(&failMissing, "fail-missing", false, "exit with status 1 if no key is found")
	cmd.Flags().BoolVar(&stream, "stream", false, "stream the response in chunks to save memory on the member; applies only to results in key order")
	complete(cmd, "consistency", "l", "s")
	complete(cmd, "order", "ASCEND", "DESCEND")
	complete(cmd, "sort-by", "CREATE", "KEY", "MODIFY", "VALUE", "VERSION")
	help.Group(cmd, "What to read", "prefix from-key at rev limit consistency")
	help.Group(cmd, "Output", "raw keys-only print-value-only count-only sort-by order fail-missing stream")
	help.Group(cmd, "Filters", "min-* max-*")
	return cmd
}

// streamingRange returns a function like kv.Range that uses RangeStream where possible.
func streamingRange(kv pb.KVClient) func(context.Context, *pb.RangeRequest, ...grpc.CallOption) (*pb.RangeResponse, error) {
	return func(ctx context.Context, req *pb.RangeRequest, opts ...grpc.CallOption) (*pb.RangeResponse, error) {
		stream, err := kv.RangeStream(ctx, req, opts...)
		if err != nil {
			return nil, err
		}
		all := &pb.RangeResponse{}
		for {
			part, err := stream.Recv()
			if errors.Is(err, io.EOF) {
				return all, nil
			}
			// Fall back to Range, because sorted and filtered ranges cannot be streamed.
			if status.Code(err) == codes.Unimplemented {
				return kv.Range(ctx, req, opts...)
			}
			if err != nil {
				return nil, err
			}
			proto.Merge(all, part.GetRangeResponse())
		}
	}
}

func (o *getFlags) request(args []string) (*pb.RangeRequest, error) {
	switch {
	case len(args) == 0 || len(args) > 2:
		return nil, badArgs("get command needs one argument as key and an optional argument as range_end")
	case o.keysOnly && o.countOnly:
		return nil, badArgs("`--keys-only` and `--count-only` cannot be set at the same time, choose one")
	case o.maxCreate > 0 && o.minCreate > o.maxCreate:
		return nil, badValue("getMinCreateRev(=%v) > getMaxCreateRev(=%v)", o.minCreate, o.maxCreate)
	case o.maxMod > 0 && o.minMod > o.maxMod:
		return nil, badValue("getMinModRev(=%v) > getMaxModRev(=%v)", o.minMod, o.maxMod)
	}
	serializable, err := isSerializable(o.consistency)
	if err != nil {
		return nil, err
	}
	key, end, err := keyRange(args, o.prefix, o.fromKey)
	if err != nil {
		return nil, err
	}
	order, ok := map[string]pb.RangeRequest_SortOrder{
		"": pb.RangeRequest_NONE, "ASCEND": pb.RangeRequest_ASCEND, "DESCEND": pb.RangeRequest_DESCEND,
	}[strings.ToUpper(o.order)]
	if !ok {
		return nil, badValue("bad sort order %v", o.order)
	}
	target, ok := map[string]pb.RangeRequest_SortTarget{
		"": pb.RangeRequest_KEY, "KEY": pb.RangeRequest_KEY, "CREATE": pb.RangeRequest_CREATE,
		"MODIFY": pb.RangeRequest_MOD, "VALUE": pb.RangeRequest_VALUE, "VERSION": pb.RangeRequest_VERSION,
	}[strings.ToUpper(o.sortBy)]
	if !ok {
		return nil, badValue("bad sort target %v", o.sortBy)
	}
	if target == pb.RangeRequest_KEY && order == pb.RangeRequest_ASCEND {
		order = pb.RangeRequest_NONE // keys are already in this order
	}
	return &pb.RangeRequest{
		Key: key, RangeEnd: end, Limit: o.limit, Revision: max(o.rev, 0), SortOrder: order, SortTarget: target,
		Serializable: serializable, KeysOnly: o.keysOnly, CountOnly: o.countOnly,
		MinCreateRevision: max(o.minCreate, 0), MaxCreateRevision: max(o.maxCreate, 0),
		MinModRevision: max(o.minMod, 0), MaxModRevision: max(o.maxMod, 0),
	}, nil
}

// badValue returns the error for an unsupported flag value.
func badValue(format string, args ...any) error {
	return &failure{code: exitFeature, text: fmt.Sprintf(format, args...)}
}

// isSerializable parses --consistency.
func isSerializable(consistency string) (bool, error) {
	switch consistency {
	case "l":
		return false, nil
	case "s":
		return true, nil
	}
	return false, badValue("unknown consistency flag %q", consistency)
}

// keyRange returns the range that the arguments and flags select. As in etcd's API, end is empty
// for a single key and "\x00" for a range without an upper bound.
func keyRange(args []string, prefix, fromKey bool) (key, end []byte, err error) {
	switch {
	case prefix && fromKey:
		return nil, nil, badArgs("`--prefix` and `--from-key` cannot be set at the same time, choose one")
	case len(args) > 1 && (prefix || fromKey):
		return nil, nil, badArgs("too many arguments, only accept one argument when `--prefix` or `--from-key` is set")
	case len(args) > 1:
		return []byte(args[0]), []byte(args[1]), nil
	}
	key = []byte(args[0])
	if !prefix && !fromKey {
		return key, nil, nil
	}
	if len(key) == 0 {
		return []byte{0}, []byte{0}, nil
	}
	if fromKey {
		return key, []byte{0}, nil
	}
	return key, prefixEnd(key), nil
}

// prefixEnd returns the first key after all keys with the prefix.
func prefixEnd(prefix []byte) []byte { return []byte(sdk.PrefixEnd(string(prefix))) }
