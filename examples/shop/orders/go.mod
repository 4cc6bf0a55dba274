module shop/orders

go 1.27

require seriatim.example/seriatim v0.1.0

replace seriatim.example/seriatim => ../../../clients/go
