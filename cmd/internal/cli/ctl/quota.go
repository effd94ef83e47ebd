package ctl

import (
	"cmp"
	"context"
	"slices"

	"github.com/spf13/cobra"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/musterhq/muster/cmd/internal/settings"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/protocol/musterpb"
)

func quotaCommand(g *globals) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "quota",
		Short: "Limit the size and number of keys under a prefix",
		Long: `Limit the size and number of keys under a prefix. A quota counts current keys and values, not old revisions. A write
that would exceed the quota is rejected, and other prefixes are not affected. Deletes, lease renewals, and writes that
record the failure or drain of a registered service instance are still accepted.`,
		Example: `  muster ctl quota set /shop/ --bytes 100MiB --keys 100000
  muster ctl quota list`,
	}
	cmd.AddCommand(quotaSetCommand(g), quotaListCommand(g), quotaRemoveCommand(g))
	return cmd
}

func quotaSetCommand(g *globals) *cobra.Command {
	var bytes, keys string
	var dryRun bool
	cmd := &cobra.Command{
		Use:   "set <prefix>",
		Short: "Set the quota of a prefix",
		Long: `Set the quota of a prefix. An omitted limit is left unchanged, or is unlimited in a new quota.
Setting a limit below the current usage deletes nothing, and a limit of 0 allows no growth. Quotas
cannot overlap. The command requires the root role.` + skipHelp,
		Example: `  muster ctl quota set /shop/ --bytes 100MiB --keys 100000
  muster ctl quota set /shop/ --keys unlimited`,
	}
	cmd.Flags().StringVar(&bytes, "bytes", "", "limit on the total length of keys and values, such as 100MiB, or 'unlimited'")
	cmd.Flags().StringVar(&keys, "keys", "", "limit on the number of keys, or 'unlimited'")
	addDryRunFlag(cmd, &dryRun)
	cmd.RunE = g.runPrinting(quotasResult{}, func(ctx context.Context, v *invocation, args []string) (err error) {
		if len(args) != 1 {
			return badArgs("quota set needs one argument, the key prefix")
		}
		var limits machine.Amount
		if limits.Bytes, err = quotaLimit(cmd, "bytes", bytes); err != nil {
			return err
		}
		if limits.Keys, err = quotaLimit(cmd, "keys", keys); err != nil {
			return err
		}
		if limits.Bytes == machine.Unchanged && limits.Keys == machine.Unchanged {
			return badArgs("quota set needs --bytes, --keys or both")
		}
		return v.setQuota(ctx, args[0], limits, dryRun)
	})
	return cmd
}

func (v *invocation) setQuota(ctx context.Context, prefix string, limits machine.Amount, dryRun bool) error {
	all, err := v.listQuotas(ctx)
	if err != nil {
		return err
	}
	stored := slices.DeleteFunc(slices.Clone(all), func(q machine.PrefixQuota) bool { return q.Prefix != prefix })
	difference := settings.CompareQuota(cmp.Or(stored...).Limit, len(stored) > 0, limits)

	if dryRun {
		_, err = machine.TryQuota(all, prefix, limits)
	} else if difference.Changed {
		q := &musterpb.PrefixQuota{Prefix: []byte(prefix), LimitBytes: limits.Bytes, LimitKeys: limits.Keys}
		stored, err = callQuota(ctx, v, musterpb.QuotaClient.QuotaSet, q)
	}
	if err != nil {
		return err
	}

	r, e := newQuotasResult(stored), setEffect{"Quota on " + prefix, difference, dryRun}
	return v.printSet(r, e, struct {
		quotasResult
		setEffect
	}{r, e})
}

// quotaLimit parses the limit in a flag. It returns machine.Unchanged if the flag is not set.
func quotaLimit(cmd *cobra.Command, flag, value string) (int64, error) {
	if !cmd.Flags().Changed(flag) {
		return machine.Unchanged, nil
	}
	n, err := settings.ParseLimit(flag, value)
	if err != nil {
		return 0, badArgs("invalid --%s %q: %v", flag, value, err)
	}
	return n, nil
}

func quotaListCommand(g *globals) *cobra.Command {
	return &cobra.Command{
		Use:     "list",
		Short:   "List the quotas and their usage",
		Long:    `List the quotas and their usage. Only quotas whose whole prefix the user may read are shown.`,
		Example: `  muster ctl quota list -w json`,
		Args:    noArgs(g),
		RunE: g.runForResult(quotasResult{}, func(ctx context.Context, v *invocation, _ []string) (result, error) {
			quotas, err := v.listQuotas(ctx)
			const ifEmpty = "No quotas that you may read. Set one with 'muster ctl quota set PREFIX --bytes SIZE'."
			return v.listed(newQuotasResult(quotas), ifEmpty), err
		}),
	}
}

func quotaRemoveCommand(g *globals) *cobra.Command {
	return &cobra.Command{
		Use:     "remove <prefix>",
		Short:   "Remove the quota of a prefix",
		Long:    `Remove the quota of a prefix. The keys under the prefix are kept. The command requires the root role.`,
		Example: `  muster ctl quota remove /shop/`,
		RunE: g.runForResult(quotasResult{}, func(ctx context.Context, v *invocation, args []string) (result, error) {
			if len(args) != 1 {
				return nil, badArgs("quota remove needs one argument, the key prefix")
			}
			removed, err := callQuota(ctx, v, musterpb.QuotaClient.QuotaRemove, &musterpb.PrefixQuota{Prefix: []byte(args[0])})
			if err != nil {
				return nil, err
			}
			r := newQuotasResult(removed)
			r.removed = true
			return r, nil
		}),
	}
}

// listQuotas returns the quotas that the user may see.
func (v *invocation) listQuotas(ctx context.Context) ([]machine.PrefixQuota, error) {
	return callQuota(ctx, v, musterpb.QuotaClient.QuotaList, new(emptypb.Empty))
}

// A quotaMethod is a method of the quota service's client.
type quotaMethod[Req any] func(musterpb.QuotaClient, context.Context, Req, ...grpc.CallOption) (*musterpb.PrefixQuotas, error)

// callQuota calls a method of the quota service within --command-timeout.
func callQuota[Req any](ctx context.Context, v *invocation, method quotaMethod[Req], request Req) ([]machine.PrefixQuota, error) {
	conn, err := v.conn(ctx)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, v.g.commandTimeout)
	defer cancel()
	switch reply, err := method(musterpb.NewQuotaClient(conn), ctx, request); status.Code(err) {
	case codes.OK:
		var quotas []machine.PrefixQuota
		for _, q := range reply.GetQuotas() {
			quotas = append(quotas, machine.PrefixQuota{
				Prefix: string(q.GetPrefix()),
				Limit:  machine.Amount{Bytes: q.GetLimitBytes(), Keys: q.GetLimitKeys()},
				Used:   machine.Amount{Bytes: q.GetUsedBytes(), Keys: q.GetUsedKeys()},
			})
		}
		return quotas, nil
	case codes.Unimplemented:
		return nil, &failure{
			code: exitError, cause: err, text: "this endpoint does not support quotas: it runs etcd",
			hint: "set --endpoints to a member or agent of Muster",
		}
	case codes.PermissionDenied:
		return nil, &failure{code: exitError, cause: err, text: message(err), hint: "only a user with the root role may set and remove quotas"}
	default:
		return nil, err
	}
}
