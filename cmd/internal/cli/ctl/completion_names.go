package ctl

import (
	"cmp"
	"context"
	"errors"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/internal/base/lazyregexp"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/sdk"
)

// Completion runs while the user waits at a prompt, so it is limited in time and in results.
const (
	completionTimeout = 2 * time.Second
	maxCompletions    = 500
)

var (
	placeholder = lazyregexp.New(`<[^>]+>|\S+`)
	// plainName matches the names that are offered. Other users choose them, so they must have no
	// meaning to a shell or a terminal.
	plainName = lazyregexp.New(`^[\pL\pN/._:@+=,-]+$`)
)

// A lister returns the names in the cluster that begin with what the user has typed.
type lister func(ctx context.Context, l *listing, typed string) []string

// listerFor returns the lister for a placeholder of a usage line, or nil.
func listerFor(placeholder string) lister {
	if placeholder == "SOURCE" || placeholder == "DESTINATION" { // make-mirror's <destination> is an address
		return listKeyNames
	}
	switch strings.ToUpper(strings.Trim(placeholder, "<>[]")) {
	case "KEY", "RANGE_END", "ENDKEY", "PREFIX", "FOLDER":
		return listKeyNames
	case "SERVICE", "SERVICE[/INSTANCE":
		return listServiceNames
	case "SERVICE/ID":
		return listInstanceNames
	case "NODE":
		return listHostNames
	}
	return nil
}

// completeNames makes the shell offer names from the cluster for the arguments and flags of cmd.
// The placeholders in its usage line say which arguments take which names.
func (g *globals) completeNames(cmd *cobra.Command) {
	for flag, list := range map[string]lister{"prefix": listKeyNames, "services": listServiceNames} {
		if f := cmd.Flags().Lookup(flag); f != nil && f.Value.Type() != "bool" {
			_ = cmd.RegisterFlagCompletionFunc(flag, g.completion(list)) // the flag exists
		}
	}
	if cmd.ValidArgs != nil || cmd.HasSubCommands() {
		return
	}
	cmd.ValidArgsFunction = func(cmd *cobra.Command, args []string, typed string) ([]string, cobra.ShellCompDirective) {
		words, n := placeholder.FindAllString(cmd.Use, -1)[1:], len(args)
		if strings.HasSuffix(cmd.Use, " ...]") { // the last argument may be repeated
			n = min(n, len(words)-2)
		}
		if n >= len(words) || listerFor(words[n]) == nil {
			return nil, cobra.ShellCompDirectiveDefault
		}
		return g.completion(listerFor(words[n]))(cmd, args, typed)
	}
}

// completion returns a function that connects as the command would, and offers the names of list.
// It offers nothing after a failure.
func (g *globals) completion(list lister) cobra.CompletionFunc {
	return func(cmd *cobra.Command, args []string, typed string) (names []string, directive cobra.ShellCompDirective) {
		// Without input and error output, the command can neither prompt nor complain.
		cmd.SetIn(strings.NewReader(""))
		cmd.SetErr(io.Discard)
		var l listing
		l.namespace, _ = cmd.Flags().GetString("namespace") // not every command has the flag
		_ = g.run(func(ctx context.Context, v *invocation, _ []string) (err error) {
			ctx, cancel := context.WithTimeout(ctx, completionTimeout)
			defer cancel()
			if l.client, err = v.open(ctx); err == nil {
				l.inspector, err = v.clientInspector()
			}
			if err == nil {
				names = list(ctx, &l, typed)
			}
			return cmp.Or(err, ctx.Err())
		})(cmd, args)
		names = slices.DeleteFunc(names, func(name string) bool { return !plainName.MatchString(name) || !strings.HasPrefix(name, typed) })
		if l.partial && len(names) > 0 && typed != "" {
			// Keep the shell from inserting a prefix that only the listed names share.
			names = append(names, typed)
		}
		slices.Sort(names)
		names, directive = slices.Compact(names), cobra.ShellCompDirectiveNoFileComp
		if slices.ContainsFunc(names, func(name string) bool { return strings.HasSuffix(name, "/") }) {
			directive |= cobra.ShellCompDirectiveNoSpace
		}
		return names, directive
	}
}

// A listing reads names for one completion.
type listing struct {
	client    *sdk.Client
	inspector *inspector
	namespace string // the value of --namespace
	found     int
	partial   bool // a limit has cut the listing short
}

// children returns the keys that begin with dir+typed, without dir. A key is cut after its next
// slash, and the other keys below that slash are skipped, so their number does not matter.
func (l *listing) children(ctx context.Context, dir, typed string) (names []string) {
	prefix := dir + typed
	from, end := cmp.Or(prefix, "\x00"), sdk.PrefixEnd(prefix)
	for l.found < maxCompletions {
		page, err := l.client.Get(ctx, from, sdk.WithRange(end), sdk.WithLimit(100), sdk.WithKeysOnly(), sdk.WithSerializable())
		if err != nil {
			l.partial = l.partial || ctx.Err() != nil
			return names
		}
		for _, kv := range page.KVs {
			if kv.Key < from {
				continue
			}
			key := kv.Key
			from = key + "\x00"
			if i := strings.IndexByte(key[len(prefix):], '/'); i >= 0 {
				key = key[:len(prefix)+i+1]
				from = sdk.PrefixEnd(key)
			}
			names = append(names, key[len(dir):])
			l.found++
		}
		if !page.More {
			return names
		}
	}
	l.partial = true
	return names
}

// listKeyNames lists one level of keys. It prefers the inspection route, which needs one request and
// omits the keys that the user may not read, where etcd's API would refuse the whole range.
func listKeyNames(ctx context.Context, l *listing, typed string) (names []string) {
	first, cancel := context.WithTimeout(ctx, completionTimeout*3/4)
	defer cancel()
	page, err := l.inspector.level(first, typed, "", maxCompletions)
	if f, ok := errors.AsType[*failure](err); ok && f.code == exitConnection {
		return l.children(ctx, "", typed)
	}

	for _, e := range page.Entries {
		names = append(names, string(e.Key))
	}
	l.partial = len(page.Next) > 0
	return names
}

// listHostNames lists the hosts that have a record, an address or an override.
func listHostNames(ctx context.Context, l *listing, typed string) (names []string) {
	for _, dir := range []string{hostrecord.HostKey(""), hostrecord.AddressKey(""), registry.NodeOverrideKey("")} {
		names = append(names, l.children(ctx, dir, typed)...)
	}
	return names
}

// listServiceNames lists the services that have instances or a policy, or have vanished. After a
// slash, it lists the instances of the service.
func listServiceNames(ctx context.Context, l *listing, typed string) (names []string) {
	if service, id, ok := strings.Cut(typed, "/"); ok {
		ns, name, err := registry.ParseService(qualifyService(service, l.namespace))
		if err != nil {
			return nil
		}
		for _, id := range l.children(ctx, registry.Ref{NS: ns, Svc: name}.InstanceKey(), id) {
			names = append(names, service+"/"+id)
		}
		return names
	}
	home := cmp.Or(l.namespace, registry.DefaultNamespace)
	typedName, typedNS, qualified := strings.Cut(typed, ".")
	for _, key := range []string{
		registry.Ref{}.InstanceKey(), registry.ServiceKey("", ""), hostrecord.VanishedKey("", ""),
	} {
		dir := strings.TrimRight(key, "/") + "/"
		namespaces := l.children(ctx, dir, typedNS)
		// A user who may not list the namespaces may still be able to read this one.
		if ns := cmp.Or(typedNS, home) + "/"; !slices.Contains(namespaces, ns) {
			namespaces = append(namespaces, ns)
		}
		for _, ns := range namespaces {
			for _, name := range l.children(ctx, dir+ns, typedName) {
				name = strings.TrimSuffix(name, "/")
				if qualified || ns != home+"/" {
					name += "." + strings.TrimSuffix(ns, "/")
				}
				names = append(names, name)
			}
		}
	}
	return names
}

// listInstanceNames is like listServiceNames, but a service's name is only the first part.
func listInstanceNames(ctx context.Context, l *listing, typed string) []string {
	names := listServiceNames(ctx, l, typed)
	if !strings.Contains(typed, "/") {
		for i := range names {
			names[i] += "/"
		}
	}
	return names
}
