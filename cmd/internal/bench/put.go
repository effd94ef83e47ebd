package bench

import "github.com/spf13/cobra"

// PutMethod is the gRPC method of a put.
const PutMethod = "/etcdserverpb.KV/Put"

// puts describes the keys and values that a load writes.
type puts struct {
	keyspace
	valueSize int
}

func (p *puts) validate() error { return ValidatePuts(p.size, p.keys, p.valueSize) }

// ValidatePuts returns a usage error unless --key-size, --key-space-size and --val-size are valid.
func ValidatePuts(keySize, keys, valueSize int) error {
	if valueSize < 0 || valueSize > 1<<30 {
		return usagef("--val-size %d: use 0 or more", valueSize)
	}
	return (&keyspace{size: keySize, keys: keys}).validate()
}

// requests returns an h2load.Config.Next function that generates puts.
func (p *puts) requests(seed uint64) func(conn int) func(client int, dst []byte) []byte {
	message, keyAt := PutRequest(p.size, RandomValue(p.valueSize, seed))
	return func(conn int) func(int, []byte) []byte {
		choose := p.chooser(seed, conn)
		return func(_ int, dst []byte) []byte {
			at := len(dst) + keyAt
			dst = append(dst, message...)
			SetKey(dst[at:at+p.size], choose())
			return dst
		}
	}
}

func putCommand() *cobra.Command {
	var o options
	var p puts
	cmd := &cobra.Command{
		Use:     "put",
		Short:   "Put keys",
		Example: "  muster bench put --total 200000 --key-space-size 100000\n  muster bench put --sequential-keys --total 1000000 --key-space-size 1000000 \\\n    --val-size 100",
		Args:    cobra.NoArgs,
		PreRunE: o.preRun,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := p.validate(); err != nil {
				return err
			}
			cfg := o.load(PutMethod)
			cfg.Next = p.requests(o.seed)
			return o.measure(cmd, "put", cfg)
		},
	}
	o.addFlags(cmd.Flags(), "puts")
	cmd.Flags().Float64Var(&o.rate, "rate", 0, "maximum puts per second (0: unlimited)")
	p.addFlags(cmd.Flags())
	cmd.Flags().IntVar(&p.valueSize, "val-size", 256, "value size in bytes")
	return cmd
}
