module stock

go 1.18
