from django.core.management import BaseCommand
from django.db import transaction
from django.db.models import Sum

import weft_mesh as weft
from apps.django_shop.models import Order, exchange_rate


class Command(BaseCommand):
    help = "Inserts 500 orders in one transaction."

    def handle(self, **_):
        weft.ready()
        with transaction.atomic():
            for amount in range(500):
                Order.objects.create(user_id=2, total=amount * exchange_rate("EUR"))
        print(Order.objects.filter(user_id=2).aggregate(sum=Sum("total"))["sum"])
