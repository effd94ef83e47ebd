package agent

func sourceParts() []part { return nil }
