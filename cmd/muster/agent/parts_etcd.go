package agent

func etcdParts() []part { return nil }
