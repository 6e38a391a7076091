from django.core.management.base import BaseCommand

from shop.models import Order


class Command(BaseCommand):
    help = "Counts the orders"

    def handle(self, *args, **options):
        self.stdout.write(f"{Order.objects.count()} orders, {Order.objects.filter(confirmed=True).count()} confirmed")
