// Parses each line of a file, which has the name of a type and a body, and prints the result.
// The test writes types.go, which defines newValue.
package main

import (
	"encoding/json"
	"os"
	"strings"
)

func main() {
	cases, err := os.ReadFile(os.Args[1])
	if err != nil {
		panic(err)
	}
	output := json.NewEncoder(os.Stdout)
	for _, line := range strings.Split(string(cases), "\n") {
		name, body, _ := strings.Cut(line, " ")
		value := newValue[name]()
		err := json.Unmarshal([]byte(body), value)
		if err == nil {
			err = output.Encode(map[string]any{"value": value})
		}
		if err != nil {
			output.Encode(map[string]any{"error": err.Error()})
		}
	}
}
