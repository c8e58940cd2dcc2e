// A static program: Go's own heap, which no preloaded library can serve. Slices are filled and summed in order.
package main

import "fmt"

func main() {
	parts := make([][]uint64, 100)
	for index := range parts {
		parts[index] = make([]uint64, 1<<17)
		for at := range parts[index] {
			parts[index][at] = uint64(index * at)
		}
	}
	total := uint64(0)
	for round := 0; round < 3; round++ {
		for _, part := range parts {
			for _, value := range part {
				total += value
			}
		}
	}
	fmt.Println(total)
}
