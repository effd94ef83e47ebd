package ctl

import (
	"context"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/sdk"
)

// A check holds the flags shared by "check perf" and "check datascale". Both write keys under a
// prefix and delete them afterwards.
type check struct {
	load, prefix            string
	autoCompact, autoDefrag bool
}

// cleanupTimeout is the time limit for deleting a check's keys. There may be millions of them.
const cleanupTimeout = 30 * time.Second

func checkCommand(g *globals) *cobra.Command {
	cmd := &cobra.Command{
		Use:     "check",
		Short:   "Measure whether the cluster can handle a load",
		Long:    `Measure whether the cluster can handle a load. The load is real and affects other clients.`,
		Example: `  muster ctl check perf`,
	}
	cmd.AddCommand(checkPerfCommand(g), checkDatascaleCommand(g))
	return cmd
}

func (c *check) command(g *globals, name, short, long string, run func(context.Context, *invocation, *sdk.Client) error) *cobra.Command {
	cmd := &cobra.Command{
		Use: name, Short: short, Long: long, Args: noArgs(g), Example: "  muster ctl check " + name + " --load m",
		RunE: g.run(func(ctx context.Context, v *invocation, _ []string) error {
			getCtx, client, err := v.openLimited(ctx)
			if err != nil {
				return err
			}
			found, err := client.Get(getCtx, c.prefix, sdk.WithPrefix(), sdk.WithLimit(1), sdk.WithKeysOnly())
			if err != nil {
				return err
			}
			if len(found.KVs) > 0 {
				return &failure{
					code: exitInput, text: fmt.Sprintf("prefix %q has keys. Delete with 'etcdctl del --prefix %s' first", c.prefix, c.prefix),
					hint: "the check deletes all keys under --prefix when it finishes; to keep the existing keys, choose another prefix",
				}
			}
			return run(ctx, v, client)
		}),
	}
	f := cmd.Flags()
	f.StringVar(&c.load, "load", "s", "size of the load: s(mall), m(edium), l(arge) or xl(arge)")
	f.StringVar(&c.prefix, "prefix", "/etcdctl-check-"+name+"/", "prefix of the keys that the check writes; no existing key may have this prefix")
	f.BoolVar(&c.autoCompact, "auto-compact", false, "compact the old revisions of all keys in the store after the check")
	f.BoolVar(&c.autoDefrag, "auto-defrag", false, "defragment the endpoints after the check")
	complete(cmd, "load", "small", "medium", "large", "xLarge")
	return cmd
}

// selectLoad returns the element of the sizes array that the --load flag selects. The elements are
// ordered from small to extra large.
func selectLoad[T any](c *check, sizes [4]T) (T, error) {
	i, ok := map[string]int{"s": 0, "small": 0, "m": 1, "medium": 1, "l": 2, "large": 2, "xl": 3, "xLarge": 3}[c.load]
	if !ok {
		return sizes[0], badValue("unknown load option %v", c.load)
	}
	return sizes[i], nil
}

// cleanUp deletes the check's keys, even if ctx is canceled.
func (c *check) cleanUp(ctx context.Context, v *invocation, client *sdk.Client) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTimeout)
	defer cancel()
	deleted, err := client.Delete(ctx, c.prefix, sdk.WithPrefix())
	if err != nil {
		return wrapFailure(exitError, "FAIL: Cleanup failed during key deletion: ERROR(%s)", err)
	}
	rev := deleted.Header.Revision
	if c.autoCompact {
		fmt.Fprintf(v.out, "Compacting with revision %d\n", rev)
		if err := client.Compact(ctx, rev, sdk.WithPhysical()); err != nil {
			return err
		}
		fmt.Fprintf(v.out, "Compacted with revision %d\n", rev)
	}
	if !c.autoDefrag {
		return nil
	}
	for _, e := range v.g.endpoints {
		fmt.Fprintf(v.out, "Defragmenting %q\n", e)
		if err := v.defragment(ctx, client, e); err != nil {
			return wrapFailure(exitError, fmt.Sprintf("Failed to defragment %q. (%%s)", e), err)
		}
		fmt.Fprintf(v.out, "Defragmented %q\n", e)
	}
	return nil
}
