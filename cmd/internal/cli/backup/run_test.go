package backup

import (
	"strings"
	"testing"
)

func TestRunVariablesDoNotMixCredentials(t *testing.T) {
	t.Parallel()
	env := map[string]string{"MUSTER_BACKUP_RECIPIENT": "a,b", "MUSTER_BACKUP_TO": "env", "MUSTER_BACKUP_USER": "ann", "MUSTER_DATA_DIR": "/member"}
	f := runCommand().Flags()
	if err := f.Parse([]string{"--to=flag", "--cert=c.pem"}); err != nil {
		t.Fatal(err)
	}
	if err := bindRunVariables(f, func(name string) string { return env[name] }); err != nil {
		t.Fatal(err)
	}
	for flag, want := range map[string]string{"recipient": "[a,b]", "to": "flag", "user": "", "data-dir": ""} {
		if got := f.Lookup(flag).Value.String(); got != want {
			t.Errorf("--%s is %q, want %q", flag, got, want)
		}
	}
}

func TestRunRefusesBadUsage(t *testing.T) {
	t.Parallel()
	for args, want := range map[string]string{
		"--unencrypted":                 "--to is required",
		"--to=dir":                      "--unencrypted",
		"--to=ftp://host --unencrypted": "--to: ",
		"--to=dir --identity=/none":     "--identity: ",
	} {
		cmd := runCommand()
		cmd.SilenceErrors, cmd.SilenceUsage = true, true
		cmd.SetArgs(strings.Fields(args))
		if err := cmd.Execute(); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", args, err, want)
		}
	}
}
