from stock import Stock
from testcontainers.community.redis import RedisContainer


def test_each_order_takes_one_item() -> None:
    with RedisContainer("redis:7") as server:
        stock = Stock(server.get_container_host_ip(), server.get_exposed_port(6379))
        stock.fill("tea", 3)
        assert [stock.take("tea") for _ in range(3)] == [2, 1, 0]
