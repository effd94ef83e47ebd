package ctl

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"slices"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/internal/identity/profile"
)

func profileCommand(g *globals) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "profile",
		Short: "List, show and renew this user's profiles",
		Long: `List, show and renew profiles. A profile holds a key, a certificate, and a cluster's CAs and
endpoints. 'muster ctl enroll' and 'muster server --init' create profiles.

--profile or MUSTERCTL_PROFILE chooses one by name or by path, and "none" disables profiles.
Otherwise commands use the profile "default", or ` + profile.SystemDir + ` if there is no such
profile. With --endpoints, ctl and the SDK use whichever of your profiles belongs to that cluster,
unless you choose one; --profile none disables that.
--cacert, --cert and --key take precedence over a profile. With --user, a profile supplies only the
endpoints and the CAs.

To delete a profile, remove its directory. 'muster ctl identity revoke' ends its access.`,
		Example: `  muster ctl profile list
  muster ctl --profile staging profile show`,
	}
	cmd.AddCommand(profileListCommand(g), profileShowCommand(g), profileRenewCommand(g))
	return cmd
}

func profileListCommand(g *globals) *cobra.Command {
	return &cobra.Command{
		Use:     "list",
		Short:   "List the profiles",
		Long:    `List this user's profiles. The command does not contact any cluster.`,
		Example: `  muster ctl profile list`,
		Args:    noArgs(g),
		RunE: g.runForResult(profilesResult{}, func(_ context.Context, v *invocation, _ []string) (result, error) {
			dirs, active := profile.Dirs(), ""
			if g.profileChoice != "" {
				if active, _ = profile.Dir(g.profileChoice); active != "" && !slices.Contains(dirs, active) { // empty for "none"
					dirs = append(dirs, active)
				}
			} else if len(dirs) > 0 && profile.IsDefault(dirs[0]) {
				active = dirs[0]
			}
			list := profilesResult{Profiles: []profileRow{}}
			for _, dir := range dirs {
				row := profileRow{Name: profile.Name(dir), Directory: dir, Active: dir == active}
				if opened, err := profile.OpenClient(dir); err != nil {
					row.Problem = err.Error()
				} else {
					row.profileResult = newProfileResult(opened)
				}
				list.Profiles = append(list.Profiles, row)
			}
			if len(dirs) == 0 {
				v.notef("There are no profiles; 'muster ctl enroll' creates one.\n")
			}
			return v.listed(list, ""), nil
		}),
	}
}

func profileShowCommand(g *globals) *cobra.Command {
	return &cobra.Command{
		Use:     "show",
		Short:   "Show a profile and the paths of its PEM files",
		Long:    `Show the profile that other commands would use, and the paths of its PEM files.`,
		Example: `  muster ctl profile show -w json`,
		Args:    noArgs(g),
		RunE: g.runForResult(profileResult{}, func(_ context.Context, v *invocation, _ []string) (result, error) {
			chosen, err := g.requireProfile()
			if err != nil {
				return nil, err
			}
			return newProfileResult(chosen), nil
		}),
	}
}

func profileRenewCommand(g *globals) *cobra.Command {
	return &cobra.Command{
		Use:   "renew",
		Short: "Renew a profile's certificate now",
		Long: `Renew the profile's certificate, CAs and endpoints now, even if the certificate has expired.

Commands and Go programs renew a profile while they use it. If only other clients use its PEM files,
run this command daily, and during a CA rotation.

If the cluster was rebuilt at new addresses, name one with --endpoints. The profile then moves to
that cluster, unless its own still answers.`,
		Example: `  muster ctl --profile /etc/billing/profile profile renew`,
		Args:    noArgs(g),
		RunE: g.runForResult(profileResult{}, func(ctx context.Context, v *invocation, _ []string) (result, error) {
			chosen, err := g.requireProfile()
			if err != nil {
				return nil, err
			}
			ctx, cancel := context.WithTimeout(ctx, g.commandTimeout)
			defer cancel()
			if g.flags.Changed("endpoints") {
				chosen.MayMoveTo(g.endpoints...)
			}
			if err := chosen.Renew(ctx); err != nil {
				return nil, err
			}
			if err := cmp.Or(chosen.Problem(), chosen.Unsaved()); err != nil {
				return nil, err
			}
			if !chosen.Reported() {
				v.notef("Warning: the cluster has not recorded the renewal, and may lack a quorum; the next command reports it again.\n")
			}
			return newProfileResult(chosen), nil
		}),
	}
}

// profileDir returns the directory that --profile names.
func (g *globals) profileDir() (string, error) {
	if g.profileChoice == "" && g.flags.Changed("profile") {
		return "", errEmptyProfile
	}
	dir, err := profile.Dir(g.profileChoice)
	return dir, wrapFailure(exitArgs, "", err)
}

// requireProfile returns the profile that --profile and --endpoints select.
func (g *globals) requireProfile() (*profile.Profile, error) {
	if g.profileChoice == "" && g.flags.Changed("profile") {
		return nil, errEmptyProfile
	}
	var endpoints []string
	if g.flags.Changed("endpoints") {
		endpoints = g.endpoints
	}
	p, err := profile.Find(g.profileChoice, endpoints)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil, wrapFailure(exitArgs, "", err)
	case err == nil && p == nil:
		return nil, &failure{code: exitError, text: "no profile applies", hint: "'profile list' shows the profiles, --profile chooses one, and 'enroll' creates one"}
	}
	return p, err
}

// completeProfiles completes --profile with the names of the user's profiles.
func completeProfiles(*cobra.Command, []string, string) ([]string, cobra.ShellCompDirective) {
	names := []string{profile.None}
	for _, dir := range profile.Dirs() {
		names = append(names, profile.Name(dir))
	}
	return names, cobra.ShellCompDirectiveDefault
}
