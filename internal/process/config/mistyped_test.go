package config

import (
	"errors"
	"os"
	"strings"
	"testing"

	"github.com/spf13/pflag"
)

func TestOnlyEvidentlyMistypedVariablesAreErrors(t *testing.T) {
	t.Chdir(t.TempDir())
	for _, dir := range []string{"“old”", "old # disk", "m1 # first.muster"} {
		if err := os.Mkdir(dir, 0o700); err != nil {
			t.Fatal(err)
		}
	}

	for variables, want := range map[string]string{
		"MUSTER_DATADIR=d":                  "rename it to MUSTER_DATA_DIR",
		"MUSTER_DATA_DRI=d":                 "rename it to MUSTER_DATA_DIR",
		"MUSTER_data_dir=d":                 "rename it to MUSTER_DATA_DIR",
		"MUSTERDATA_DIR=d":                  "rename it to MUSTER_DATA_DIR",
		"ETCD_NAMES=m1":                     "rename it to ETCD_NAME",
		"MUSTER_ENDPOINT=a":                 "rename it to MUSTER_ENDPOINTS",
		"MUSTER_ENROL_TOKEN=t":              "rename it to MUSTER_ENROLL_TOKEN",
		"MUSTER_JION_PORT=2380":             "rename it to MUSTER_JOIN_PORT",
		"MUSTER_JOINT_PORT=tcp://127.0.0.1": "",
		"MUSTER_DATADIR=":                   "",
		"MUSTER_DATADIR=d;ETCD_DATA_DIR=d":  "",
		"MUSTER_DATA=d":                     "",
		"MASTER_KEY=k":                      "",
		"MUSTER_KEYS=http://127.0.0.1":      "",
		"ETCDCTL_ENDPOINT=a":                "",

		"MUSTER_DATA_DIR=new # on /dev/sdb": "ends in a comment",
		"MUSTER_DATA_DIR=new# disk":         "ends in a comment",
		"MUSTER_NAME=m2 # second":           "ends in a comment",
		"MUSTER_DATA_DIR=“new”":             "typographic quote",
		"MUSTER_DATA_DIR=“old”/new”":        "typographic quote",
		"MUSTER_ENDPOINTS=a, ‘b’":           "typographic quote",
		"MUSTER_ENDPOINTS=a，b":              "full-width comma",
		"MUSTER_DATA_DIR=Anne’s，data#1":     "",
		"MUSTER_DATA_DIR=“old”":             "",
		"MUSTER_DATA_DIR=old # disk/data":   "",
		"MUSTER_NAME=m1 # first":            "",
		"MUSTER_PASSWORD=“a # b":            "",
		"MUSTER_USER=anne:a # b":            "",
	} {
		fs := pflag.NewFlagSet("", pflag.ContinueOnError)
		for name := range strings.FieldsSeq("data-dir name key join-port enroll-file user password") {
			fs.String(name, "", "")
		}
		fs.StringSlice("endpoints", nil, "")
		env, v := ParseEnv(strings.Split(variables, ";")), Variables{Flags: fs, Prefixes: []string{Prefix, "ETCD_"}}

		err := errors.Join(Bind(fs, Prefixed(env.Get, v.Prefixes...)), v.Check(env))
		if errors.Is(err, ErrInvalid) != (want != "") || (err != nil && !strings.Contains(err.Error(), want)) {
			t.Errorf("%s: got %v; want %q", variables, err, want)
		}
	}
}
