package bench

import (
	"github.com/spf13/cobra"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/internal/base/pbwire"
	"github.com/musterhq/muster/sdk"
)

// The gRPC methods that read keys.
const (
	RangeMethod  = "/etcdserverpb.KV/Range"
	streamMethod = "/etcdserverpb.KV/RangeStream"
)

// ranges holds the flags and arguments of `bench range`.
type ranges struct {
	keyspace
	consistency   string
	limit         int64
	prefix        bool
	fromKey       bool
	countOnly     bool
	keysOnly      bool
	explicit      bool // a key was given
	key, rangeEnd string
}

func (r *ranges) resolve(args []string) error {
	if r.consistency != "l" && r.consistency != "s" {
		return usagef("--consistency %s: use l (linearizable) or s (serializable)", r.consistency)
	}
	if len(args) > 0 {
		r.explicit, r.key = true, args[0]
	}
	if len(args) > 1 {
		r.rangeEnd = args[1]
	}
	switch {
	case !r.prefix && !r.fromKey:
	case r.prefix && r.fromKey || r.rangeEnd != "":
		return usagef("--prefix, --from-key and RANGE-END are mutually exclusive")
	case !r.explicit:
		return usagef("--prefix and --from-key require a KEY argument")
	case r.prefix:
		r.rangeEnd = sdk.PrefixEnd(r.key)
	default:
		r.rangeEnd = "\x00"
	}
	if r.explicit && r.key == "" {
		r.key = "\x00" // the smallest key; the server rejects an empty key
	}
	return r.validate()
}

// requests returns an h2load.Config.Next function that reads the range given in the arguments. If
// no range was given, the function reads random single keys or, with --limit, consecutive pages of
// the key space.
func (r *ranges) requests(seed uint64) (func(conn int) func(client int, dst []byte) []byte, error) {
	pages := !r.explicit && r.limit > 0
	if pages {
		r.rangeEnd, r.sequential = "\x00", true
	}
	rest, err := proto.Marshal(&pb.RangeRequest{
		RangeEnd: []byte(r.rangeEnd), Limit: r.limit, Serializable: r.consistency == "s", CountOnly: r.countOnly, KeysOnly: r.keysOnly,
	})
	if err != nil {
		return nil, err
	}
	if r.explicit {
		message := append(pbwire.AppendBytes(nil, fieldKey, []byte(r.key)), rest...)
		return func(int) func(int, []byte) []byte {
			return func(_ int, dst []byte) []byte { return append(dst, message...) }
		}, nil
	}
	message := pbwire.AppendBytes(nil, fieldKey, make([]byte, r.size))
	keyAt := len(message) - r.size
	message = append(message, rest...)
	return func(conn int) func(int, []byte) []byte {
		choose := r.chooser(seed, conn)
		return func(_ int, dst []byte) []byte {
			at := len(dst) + keyAt
			dst = append(dst, message...)
			n := choose()
			if pages {
				// Start at a multiple of the limit. The pages do not overlap if the number of keys
				// is a multiple of the limit.
				n = n * int(r.limit) % r.keys
			}
			SetKey(dst[at:at+r.size], n)
			return dst
		}
	}, nil
}

func rangeCommand() *cobra.Command {
	var o options
	var r ranges
	var stream bool
	cmd := &cobra.Command{
		Use:   "range [KEY [RANGE-END]]",
		Short: "Read the keys written by 'bench put', at random or in pages, or read a specified range",
		Example: `  muster bench range --consistency s
  muster bench range "" --from-key --limit 100 --clients 1 --conns 1 --total 50
  muster bench range --limit 500 --clients 1 --conns 1 --total 200
  muster bench range "" --from-key --stream --clients 1 --conns 1 --total 1`,
		Args:    cobra.MaximumNArgs(2),
		PreRunE: o.preRun,
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := r.resolve(args); err != nil {
				return err
			}
			cfg := o.load(RangeMethod)
			if stream {
				cfg.Method = streamMethod
			}
			var err error
			if cfg.Next, err = r.requests(o.seed); err != nil {
				return err
			}
			return o.measure(cmd, "range", cfg)
		},
	}
	f := cmd.Flags()
	o.addFlags(f, "ranges")
	f.Float64Var(&o.rate, "rate", 0, "maximum reads per second (0: unlimited)")
	r.addFlags(f)
	f.StringVar(&r.consistency, "consistency", "l", "l: linearizable, s: serializable")
	f.Int64Var(&r.limit, "limit", 0, "maximum number of keys to return (0: all); without KEY, the page size")
	f.BoolVar(&stream, "stream", false, "stream each response in chunks")
	f.BoolVar(&r.prefix, "prefix", false, "read all keys that begin with KEY")
	f.BoolVar(&r.fromKey, "from-key", false, "read all keys that are greater than or equal to KEY")
	f.BoolVar(&r.countOnly, "count-only", false, "return only the number of keys")
	f.BoolVar(&r.keysOnly, "keys-only", false, "return only the keys, without their values")
	return cmd
}
