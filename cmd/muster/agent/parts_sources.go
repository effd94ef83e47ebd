package agent

func sourceParts() []part {
	return []part{new(aliasPart), new(flagsPart), new(dirPart), new(podPart), new(serviceAPIPart), new(dockerPart)}
}
