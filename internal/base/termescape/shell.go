package termescape

import "strings"

// ShellWord returns a name in a form that can be pasted into a shell as one argument.
func ShellWord(name string) string {
	const plain = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789/._-"
	switch escaped := Text(name); {
	case escaped != name:
		return "$'" + strings.ReplaceAll(Text(strings.ReplaceAll(name, `\`, `\\`)), "'", `\'`) + "'"
	case name == "" || strings.Trim(name, plain) != "":
		return "'" + strings.ReplaceAll(name, "'", `'\''`) + "'"
	}
	return name
}
