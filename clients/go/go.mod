module seriatim.example/seriatim

go 1.27
